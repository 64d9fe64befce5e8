package host

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/fqdn"
)

// The cleanup deletes single files that it recognizes, and never a directory's whole content. Any directory may be
// shared with other software, or may only be a guess.

const (
	pluginName     = "kith-cni"
	socketName     = "agent.sock"
	signingKeyFile = "signing.key"
)

var (
	signingKeyPattern      = regexp.MustCompile(`^[A-Za-z0-9+/]{43}=\s*$`)
	wireGuardKeysPattern   = regexp.MustCompile(`^[0-9]+(\n[A-Za-z0-9+/]{43}=){2}\n?$`)
	stateHeaderPattern     = regexp.MustCompile(`^kith [a-z-]+ [0-9]+ [0-9a-f]{64}\n`)
	journalHeaderPattern   = regexp.MustCompile(`^[0-9a-f]{8} \{"op":"kith-ipam"`)
	historyProgressPattern = regexp.MustCompile(`^\{"version":[0-9]+,"saved":`)
	emptyPattern           = regexp.MustCompile(`^$`)
	pendingDELPattern      = regexp.MustCompile(`^\.?[0-9a-f]{64}\.json(\.tmp-[0-9]+)?$`)
)

// stateFile is a file in the state directory, and the pattern that the start of its content matches.
type stateFile struct {
	name    string
	content *regexp.Regexp
}

// genericStateFiles returns the state files whose name and content could also be another program's. Such a file counts
// as Kith's only next to one of the distinctiveStateFiles, or in a directory that is named after Kith.
func genericStateFiles() []stateFile {
	return []stateFile{{signingKeyFile, signingKeyPattern}, {"ipam/lock", emptyPattern}, {"history-progress.json", historyProgressPattern}}
}

func distinctiveStateFiles() []stateFile {
	return []stateFile{
		{"ipam/addresses", journalHeaderPattern}, {"claim", stateHeaderPattern}, {"mesh", stateHeaderPattern},
		{"preshared", stateHeaderPattern}, {"rotation-request", stateHeaderPattern}, {wireguard.KeyFile, wireGuardKeysPattern},
		{"api-server", stateHeaderPattern},
	}
}

// isNamedAfterKith reports whether a directory's name marks it as Kith's own. In such a directory, a file is recognized
// by its name alone, even if its content is corrupt.
func isNamedAfterKith(dir string) bool { return strings.Contains(filepath.Base(dir), "kith") }

func hasFileType(path string, types ...fs.FileMode) bool {
	info, err := os.Lstat(path)
	return err == nil && slices.Contains(types, info.Mode().Type())
}

func isRegularFile(path string) bool { return hasFileType(path, 0) }

func (f stateFile) isIn(dir string) bool {
	path := filepath.Join(dir, f.name)
	if !isRegularFile(path) {
		return false
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	start, err := io.ReadAll(io.LimitReader(file, 256))
	return err == nil && (isNamedAfterKith(dir) || f.content.Match(start))
}

// findLeftovers returns the files that an interrupted atomic write of path has left, and its damaged predecessor.
func findLeftovers(path string) []string {
	paths := append(listMatching(filepath.Dir(path), "."+filepath.Base(path)+".tmp-*"), path+atomicfile.DamagedSuffix)
	return slices.DeleteFunc(paths, func(p string) bool { return !isRegularFile(p) })
}

// findByName returns the regular files with the given names in dir, and their leftovers.
func findByName(dir string, names ...string) (paths []string) {
	for _, name := range names {
		path := filepath.Join(dir, name)
		if paths = append(paths, findLeftovers(path)...); isRegularFile(path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// findStateFiles returns Kith's files in a state directory. The generic files come first, so that they are still
// recognized after an interrupted removal.
func findStateFiles(dir string) (paths []string) {
	if !isNamedAfterKith(dir) && !slices.ContainsFunc(distinctiveStateFiles(), func(f stateFile) bool { return f.isIn(dir) }) {
		return findLeftovers(filepath.Join(dir, wireguard.KeyFile)) // the agent's first write may have been interrupted
	}
	for _, f := range slices.Concat(genericStateFiles(), distinctiveStateFiles()) {
		path := filepath.Join(dir, f.name)
		if paths = append(paths, findLeftovers(path)...); f.isIn(dir) {
			paths = append(paths, path)
		}
	}
	return paths
}

func (t *taskRunner) containsKeys(stateDir string) bool {
	return slices.Contains(findStateFiles(t.hostPath(stateDir)), t.hostPath(stateDir, wireguard.KeyFile))
}

// findUnrecognizedKeyFiles returns the files named like Kith's key files that remain in the active state directory.
func (t *taskRunner) findUnrecognizedKeyFiles(r installrecord.Record) (paths []string) {
	for _, name := range []string{signingKeyFile, wireguard.KeyFile} {
		if _, err := os.Lstat(t.hostPath(r.ActiveStateDir, name)); r.ActiveStateDir != "" && err == nil {
			paths = append(paths, filepath.Join(r.ActiveStateDir, name))
		}
	}
	return paths
}

func runSubdirectories() []string {
	return []string{cni.PendingDir, "unsaved-del", "wireguard/handover", "wireguard"}
}

func findRunFiles(dir string) []string {
	paths := findByName(dir, fqdn.AnswersFile)
	if socket := filepath.Join(dir, socketName); hasFileType(socket, fs.ModeSocket) {
		paths = append(paths, socket)
	}
	for _, sub := range runSubdirectories() {
		for _, path := range listMatching(filepath.Join(dir, sub), "*") {
			name := filepath.Base(path)
			device, _, _ := strings.Cut(strings.TrimPrefix(name, "."), ".")
			if hasFileType(path, 0, fs.ModeSocket) && (isKithLink(device) || pendingDELPattern.MatchString(name)) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

func (t *taskRunner) findConflists(r installrecord.Record) (paths []string) {
	for _, dir := range r.ConfDirs {
		paths = append(paths, findByName(t.hostPath(dir), conflist.FileName, conflist.FileName+".invalid")...)
	}
	return paths
}

func (t *taskRunner) findPlugins(r installrecord.Record) (paths []string) {
	for _, dir := range r.BinDirs {
		paths = append(paths, findByName(t.hostPath(dir), pluginName, cni.Portmap, cni.Bandwidth)...)
		for _, path := range findByName(t.hostPath(dir), "loopback") {
			if data, err := os.ReadFile(path); err == nil && slices.Contains(r.LoopbackDigests, installrecord.Digest(data)) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// findNetnsMounts returns the pods' network namespaces that the plugin has bind-mounted under cri-dockerd.
func (t *taskRunner) findNetnsMounts() []string {
	return slices.DeleteFunc(listMatching(t.hostPath("/run/netns"), cni.HostVethPrefix+"*"), func(p string) bool { return !isKithLink(filepath.Base(p)) })
}

// findKithFiles returns the files that the cleanup must remove, except for the record.
func (t *taskRunner) findKithFiles(r installrecord.Record) []string {
	paths := slices.Concat(t.findConflists(r), t.findPlugins(r), t.findNetnsMounts(), t.findBootFiles(r))
	for _, dir := range r.RunDirs {
		paths = append(paths, findRunFiles(t.hostPath(dir))...)
	}
	for _, dir := range t.stateDirsToRemove(r) {
		paths = append(paths, findStateFiles(t.hostPath(dir))...)
	}
	return paths
}

func (t *taskRunner) stateDirsToRemove(r installrecord.Record) []string {
	if t.KeepState {
		return nil
	}
	return r.StateDirs
}

func (t *taskRunner) removeKithFiles(r installrecord.Record) error {
	for _, path := range t.findNetnsMounts() {
		_ = unix.Unmount(path, unix.MNT_DETACH) // if this fails, removing the path reports the error
	}
	paths := t.findKithFiles(r)
	if err := removeFiles(paths...); err != nil {
		return err
	}
	t.noteRemainingCallers(r)
	for _, dir := range r.RunDirs {
		// A plugin that was already running may have recorded a DEL meanwhile. It records none once dir is gone.
		late := findRunFiles(t.hostPath(dir))
		if err := removeFiles(late...); err != nil {
			return err
		}
		t.removeEmptyDirectories(dir, runSubdirectories(), slices.Concat(paths, late))
	}
	for _, dir := range t.stateDirsToRemove(r) {
		t.removeEmptyDirectories(dir, []string{"ipam"}, paths)
	}
	return nil
}

// callsKithPattern matches a CNI configuration that names Kith's plugin, network or conflist.
var callsKithPattern = regexp.MustCompile(`"` + pluginName + `"|"clusterNetwork"\s*:\s*"` + kithNetworkName + `"|` + regexp.QuoteMeta(conflist.FileName))

// noteRemainingCallers warns about other software's CNI configurations that delegate to Kith, such as Multus's. They
// are not deleted, because an administrator may have written them.
func (t *taskRunner) noteRemainingCallers(r installrecord.Record) {
	for _, dir := range r.ConfDirs {
		for _, pattern := range []string{"*.conf", "*.conflist", "*.json"} {
			for _, path := range listMatching(t.hostPath(dir), pattern) {
				if data, err := readLimitedFile(path); err == nil && callsKithPattern.Match(data) {
					t.addNote("%s still calls Kith, so pods cannot start with it: install another CNI plugin, delete the file, "+
						"and restart the program that wrote it, such as Multus", filepath.Join(dir, filepath.Base(path)))
				}
			}
		}
	}
}

// removeEmptyDirectories removes the empty subdirectories of dir from which files were removed. If dir is named after
// Kith, it removes all of the subdirectories and dir itself. rmdir(2) keeps mount points and symbolic links.
func (t *taskRunner) removeEmptyDirectories(dir string, subdirectories, removed []string) {
	for _, sub := range subdirectories {
		path := t.hostPath(dir, sub)
		if isNamedAfterKith(dir) || slices.ContainsFunc(removed, func(p string) bool { return strings.HasPrefix(p, path+"/") }) {
			_ = unix.Rmdir(path)
		}
	}
	if isNamedAfterKith(dir) && unix.Rmdir(t.hostPath(dir)) != nil {
		if left := listMatching(t.hostPath(dir), "*"); len(left) > 0 {
			t.addNote("kept %s, because Kith did not create %s in it", dir, filepath.Base(left[0]))
		}
	}
}
