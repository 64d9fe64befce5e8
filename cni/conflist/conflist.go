// Package conflist installs the files that the container runtime needs: the CNI plugin binaries, and the network
// configuration list that refers to them.
//
// Invariants:
//   - Files are replaced atomically, and only if their content differs.
//   - Other programs' files, and their plugins in Kith's list, are preserved.
//
// The caller decides when to write the list. Its presence makes the runtime report the node as ready, so it must be
// written only once the agent can serve requests.
package conflist

import (
	"bytes"
	"debug/elf"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/atomicfile"
)

// FileName is the name of Kith's network configuration list. The runtime uses the first file in name order, so the name
// is chosen to sort before the files of other CNI plugins.
const FileName = "05-kith.conflist"

const pluginType = "kith-cni"

// The CNI versions that the list declares. Runtimes that predate CNI 1.1.0 (containerd 1.x, CRI-O up to 1.30,
// cri-dockerd) read only cniVersion, and reject results in a version that they do not know. Newer runtimes pick the
// highest version in cniVersions that they support.
const (
	oldestCNIVersion = "1.0.0"
	newestCNIVersion = "1.1.0"
)

func allVersions() []string { return []string{oldestCNIVersion, newestCNIVersion} }

// offeredVersions returns the cniVersions for a runtime, which is named as in a Node's status: "containerd://2.1.0".
// Only a runtime that is known to read results of CNI 1.1.0 is offered that version. Thin Multus 4.2 and later calls
// Kith with the highest version, and returns the result to the runtime unconverted.
func offeredVersions(runtime string) []string {
	name, release, _ := strings.Cut(runtime, "://")
	var major, minor int
	_, err := fmt.Sscanf(strings.TrimPrefix(release, "v"), "%d.%d", &major, &minor)
	first, known := map[string][]int{"containerd": {2, 0}, "cri-o": {1, 31}}[name]
	if err != nil || !known || slices.Compare([]int{major, minor}, first) < 0 {
		return []string{oldestCNIVersion}
	}
	return allVersions()
}

type configList struct {
	CNIVersion  string   `json:"cniVersion"`
	CNIVersions []string `json:"cniVersions"`
	Name        string   `json:"name"`
	// DisableCheck stops runtimes from calling CHECK. CRI-O checks every pod when it starts, and would recreate all
	// pods if the agent were down at that moment, as during an upgrade.
	DisableCheck bool `json:"disableCheck"`
	// DisableGC stops runtimes from collecting attachments. When CRI-O starts, it collects every list in the directory,
	// and counts all pods toward the first one. Behind Multus, every pod would thus lose its interface.
	DisableGC bool           `json:"disableGC"`
	Plugins   []pluginConfig `json:"plugins"`
}

type pluginConfig struct {
	Type         string          `json:"type"`
	Socket       string          `json:"socket,omitempty"`
	Capabilities map[string]bool `json:"capabilities"`
}

// render returns the configuration list for an agent that listens on socket. The list has only kith-cni, which itself
// calls portmap and bandwidth for the pods that need them. If those two plugins were listed, they would run for every
// pod, and a failure of either during DEL would stop the runtime from calling kith-cni.
func render(socket string, versions []string) ([]byte, error) {
	kith := pluginConfig{Type: pluginType, Capabilities: map[string]bool{"portMappings": true, "bandwidth": true}}
	if socket != cni.DefaultSocket {
		kith.Socket = socket
	}
	data, err := json.MarshalIndent(configList{
		CNIVersion:   oldestCNIVersion,
		CNIVersions:  versions,
		Name:         "kith",
		DisableCheck: true,
		DisableGC:    true,
		Plugins:      []pluginConfig{kith},
	}, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode network configuration: %w", err)
	}
	return append(data, '\n'), nil
}

// updateList writes Kith's entry into the list in the runtime's directory, and keeps the plugins that other programs
// have chained there. If the existing file is missing or invalid, it merges Kith's entry into fallback instead. It
// returns the file's new content and whether the file was rewritten.
func updateList(dir, socket string, versions []string, fallback []byte) (data []byte, changed bool, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, false, fmt.Errorf("create CNI configuration directory: %w", err)
	}
	path := filepath.Join(dir, FileName)
	old, err := readFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, false, fmt.Errorf("read CNI configuration: %w", err)
	}
	base := old
	if decodeObject(old) == nil {
		base = fallback
	}
	if data, err = merge(base, socket, versions); err != nil || bytes.Equal(old, data) {
		return data, false, err
	}
	if err := replaceFile(path, data, 0o644); err != nil {
		return nil, false, fmt.Errorf("write CNI configuration: %w", err)
	}
	return data, true, nil
}

// Install copies a plugin binary to dir under the given name, replacing any different version.
func Install(binary, dir, name string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create CNI plugin directory: %w", err)
	}
	data, err := os.ReadFile(binary)
	if err != nil {
		return fmt.Errorf("install plugin %s: %w", name, err)
	}
	path := filepath.Join(dir, name)
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) && isExecutable(path) {
		return nil
	}
	if err := replaceFile(path, data, 0o755); err != nil {
		return fmt.Errorf("install plugin %s: %w", name, err)
	}
	return nil
}

func isExecutable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().Perm() == 0o755
}

// installMissing is like Install, but keeps an existing file unless it is damaged. It is for plugins that other
// software may also use.
func installMissing(binary, dir, name string) error {
	old, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("install plugin %s: %w", name, err)
	}
	if err == nil && !isDamagedProgram(old) {
		return nil
	}
	return Install(binary, dir, name)
}

// isDamagedProgram reports whether a file is empty, starts with zeros or is a truncated binary, as after a power loss.
func isDamagedProgram(data []byte) bool {
	if !bytes.HasPrefix(data, []byte(elf.ELFMAG)) {
		return len(data) == 0 || data[0] == 0
	}
	program, err := elf.NewFile(bytes.NewReader(data))
	return err != nil || slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Off+p.Filesz > uint64(len(data)) })
}

// InstallAll copies the plugins from the directory of the running executable to dir. portmap and bandwidth get
// Kith-specific names. An intact loopback plugin, such as the distribution's, is kept.
func InstallAll(dir string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find own binary: %w", err)
	}
	from := filepath.Dir(self)
	for name, binary := range map[string]string{"kith-cni": "kith-cni", cni.Portmap: "portmap", cni.Bandwidth: "bandwidth"} {
		if err := Install(filepath.Join(from, binary), dir, name); err != nil {
			return err
		}
	}
	return installMissing(filepath.Join(from, "loopback"), dir, "loopback")
}

// replaceFile writes a file atomically. If that fails with a permission error, the error also suggests a fix.
func replaceFile(path string, data []byte, mode os.FileMode) error {
	err := atomicfile.Write(path, data, mode)
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("%w: if root does not own the directory, the container needs the capability DAC_OVERRIDE", err)
	}
	return err
}
