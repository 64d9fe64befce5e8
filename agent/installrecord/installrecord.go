// Package installrecord stores on a node which directories Kith has used there. The cleanup reads the record to find
// Kith's files after the configuration has changed or been deleted. The agent reads it to notice a change of stateDir.
// The record also has the last configuration, for a reinstallation after the deletion of the namespace.
//
// The record is at a fixed path, because it must be found without the configuration. It is not in /var/lib/cni, which
// k3s-killall.sh deletes. The file is JSON, preceded by a header line with the format version and a checksum.
//
// Invariants: writes are atomic, directories are only ever added, and a record of another version is never replaced.
package installrecord

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"syscall"

	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/internal/config"
)

const (
	// Dir is the directory of the record, on the node and in Kith's containers.
	Dir = "/var/lib/kith-install"
	// FileName is the name of the record in Dir.
	FileName = "record"

	formatVersion = "1"
	maxFileBytes  = 1 << 20
)

// errUnsupportedVersion is wrapped by the error for a record that a later release has written.
var errUnsupportedVersion = errors.New("unsupported format version")

var headerPattern = regexp.MustCompile(`^kith install-record ([0-9]+) ([0-9a-f]{64})$`)

// Record is version 1 of the stored format. A new field must be optional, because an older agent drops it.
type Record struct {
	// ActiveStateDir is the directory with the node's current keys. It is empty until an agent has loaded them.
	ActiveStateDir string `json:"activeStateDir,omitempty"`

	StateDirs []string `json:"stateDirs,omitempty"`
	RunDirs   []string `json:"runDirs,omitempty"`
	BinDirs   []string `json:"binDirs,omitempty"`
	ConfDirs  []string `json:"confDirs,omitempty"`
	// LoopbackDigests identifies the loopback plugins that Kith has installed. Other software uses the same file name.
	LoopbackDigests []string `json:"loopbackDigests,omitempty"`

	// Config is the configuration with which an agent last started, without comments. It is "{}" for the defaults.
	Config string `json:"config,omitempty"`
	// Installation is the UID of that agent's ServiceAccount, which changes when Kith is deleted and installed again.
	Installation string `json:"installation,omitempty"`

	// Damaged means that an earlier record was unreadable, so directories may be missing from this one.
	Damaged bool `json:"damaged,omitempty"`
	// KeysMissing means that a cleanup removed an agent's other traces, but did not find its keys.
	KeysMissing bool `json:"keysMissing,omitempty"`
}

// AddConfig adds the directories of a configuration.
func (r *Record) AddConfig(cfg config.Config) {
	r.StateDirs = AppendNew(r.StateDirs, cfg.StateDir)
	r.RunDirs = AppendNew(r.RunDirs, cfg.RunDir)
	r.BinDirs = AppendNew(r.BinDirs, cfg.CNI.BinDir)
	r.ConfDirs = AppendNew(r.ConfDirs, cfg.CNI.ConfDir)
}

// AppendNew appends the directories that list does not contain yet. It skips relative paths.
func AppendNew(list []string, dirs ...string) []string {
	for _, dir := range dirs {
		if dir = filepath.Clean(dir); filepath.IsAbs(dir) && !slices.Contains(list, dir) {
			list = append(list, dir)
		}
	}
	return list
}

// Digest returns the value of Record.LoopbackDigests for a file's content.
func Digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// Load returns the record in dir. A missing record is empty, and a corrupt one has only Damaged set.
func Load(dir string) (Record, error) {
	path := filepath.Join(dir, FileName)
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a FIFO must not block
	if errors.Is(err, fs.ErrNotExist) {
		return Record{}, nil
	} else if err != nil {
		return Record{}, err
	}
	defer func() { _ = file.Close() }()
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if err != nil {
		return Record{}, err
	}
	r, err := decode(data)
	if err != nil {
		return r, fmt.Errorf("read %s: %w", path, err)
	}
	return r, nil
}

func decode(data []byte) (r Record, err error) {
	line, body, _ := bytes.Cut(data, []byte("\n"))
	header := headerPattern.FindStringSubmatch(string(line))
	if header != nil && header[1] != formatVersion {
		return r, fmt.Errorf("%w %s: use the image of the release that wrote it", errUnsupportedVersion, header[1])
	}
	if header == nil || header[2] != Digest(body) || json.Unmarshal(body, &r) != nil {
		return Record{Damaged: true}, nil
	}
	for _, dir := range slices.Concat(r.StateDirs, r.RunDirs, r.BinDirs, r.ConfDirs) {
		if !filepath.IsAbs(dir) || dir != filepath.Clean(dir) {
			return Record{Damaged: true}, nil
		}
	}
	return r, nil
}

// Save writes the record to dir, unless the file already has that content. It does not create dir. In a container, a
// missing dir means that the node's directory is not mounted, so the record would not persist.
func (r Record) Save(dir string) error {
	body, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	body = append(body, '\n')
	data := fmt.Appendf(nil, "kith install-record %s %s\n%s", formatVersion, Digest(body), body)
	if old, err := Load(dir); err == nil && !old.Damaged && reflect.DeepEqual(old, r) {
		return nil
	}
	return atomicfile.Write(filepath.Join(dir, FileName), data, 0o600)
}

// Update applies change to the record in dir. It keeps a corrupt file, with the suffix ".damaged".
func Update(dir string, change func(*Record)) error {
	r, err := Load(dir)
	if err != nil {
		return err
	}
	// Load returns this exact value only for a corrupt file, because a saved record lists at least one directory.
	if reflect.DeepEqual(r, Record{Damaged: true}) {
		if err := atomicfile.MarkDamaged(filepath.Join(dir, FileName)); err != nil {
			return err
		}
	}
	change(&r)
	return r.Save(dir)
}

// AddPlugins records that the CNI plugins are in binDir. imageLoopback is the path of Kith's own loopback plugin.
func AddPlugins(dir, binDir, imageLoopback string) error {
	own, errOwn := os.ReadFile(imageLoopback)
	installed, errInstalled := os.ReadFile(filepath.Join(binDir, "loopback"))
	return Update(dir, func(r *Record) {
		r.BinDirs = AppendNew(r.BinDirs, binDir)
		if errOwn == nil && errInstalled == nil && bytes.Equal(own, installed) && !slices.Contains(r.LoopbackDigests, Digest(own)) {
			r.LoopbackDigests = append(r.LoopbackDigests, Digest(own))
		}
	})
}
