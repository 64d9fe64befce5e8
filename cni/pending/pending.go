// Package pending stores the DELs that the runtime requested while the agent was down. The CNI plugin writes one small
// file for each, in a directory that only root can access, and the agent completes them later.
//
// Invariants:
//   - Files are written atomically.
//   - A file's name is derived from its key, so a repeated DEL is stored once.
//   - There are at most maxFiles files.
//   - A file whose name does not match its content is reported and never acted on.
//
// Out of scope: executing the DELs.
package pending

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/atomicfile"
)

const (
	// maxFiles limits the number of pending DELs. It is larger than the number of pods that a node can run.
	maxFiles     = 1024
	maxFileBytes = 4096
	fileSuffix   = ".json"
)

// recordV1 is the JSON content of a file. The plugin that writes it and the agent that reads it may be from different
// releases.
type recordV1 struct {
	ContainerID string `json:"containerID"`
	IfName      string `json:"ifname"`
}

// Dir is the path of a directory of pending DELs. The directory need not exist yet.
type Dir string

// Put records that the attachment is to be deleted.
func (d Dir) Put(k cni.Key) error {
	if err := k.Validate(); err != nil {
		return err
	}
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return fmt.Errorf("record pending DEL of %s: %w", k, err)
	}
	names, err := d.listFileNames()
	if err != nil {
		return fmt.Errorf("record pending DEL of %s: %w", k, err)
	}
	if len(names) >= maxFiles {
		return fmt.Errorf("record pending DEL of %s: %d are waiting already", k, len(names))
	}
	data, err := json.Marshal(recordV1(k))
	if err != nil {
		return fmt.Errorf("record pending DEL of %s: %w", k, err)
	}
	if err := atomicfile.Write(d.path(k), data, 0o600); err != nil {
		return fmt.Errorf("record pending DEL of %s: %w", k, err)
	}
	return nil
}

// Has reports whether a DEL of the attachment is pending.
func (d Dir) Has(k cni.Key) bool {
	_, err := os.Lstat(d.path(k))
	return err == nil
}

// Remove deletes a pending DEL. It succeeds if there is none.
func (d Dir) Remove(k cni.Key) error {
	if err := os.Remove(d.path(k)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove pending DEL of %s: %w", k, err)
	}
	return nil
}

// List returns the pending DELs, and an error for each invalid file.
func (d Dir) List() ([]cni.Key, error) {
	names, err := d.listFileNames()
	if err != nil {
		return nil, fmt.Errorf("list pending DELs: %w", err)
	}
	var keys []cni.Key
	var errs []error
	for _, name := range names {
		k, err := d.readKey(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("read pending DEL %s: %w", filepath.Join(string(d), name), err))
			continue
		}
		keys = append(keys, k)
	}
	return keys, errors.Join(errs...)
}

func (d Dir) readKey(name string) (cni.Key, error) {
	file, err := os.Open(filepath.Join(string(d), name))
	if err != nil {
		return cni.Key{}, err
	}
	defer func() { _ = file.Close() }()
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if err != nil {
		return cni.Key{}, err
	}
	var stored recordV1
	if err := json.Unmarshal(data, &stored); err != nil {
		return cni.Key{}, err
	}
	k := cni.Key(stored)
	if err := k.Validate(); err != nil {
		return cni.Key{}, err
	}
	if fileName(k) != name {
		return cni.Key{}, fmt.Errorf("the file name does not match %s", k)
	}
	return k, nil
}

func (d Dir) listFileNames() ([]string, error) {
	entries, err := os.ReadDir(string(d))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		if e.Type().IsRegular() && strings.HasSuffix(e.Name(), fileSuffix) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

func (d Dir) path(k cni.Key) string { return filepath.Join(string(d), fileName(k)) }

func fileName(k cni.Key) string {
	sum := sha256.Sum256([]byte(k.ContainerID + "/" + k.IfName))
	return hex.EncodeToString(sum[:]) + fileSuffix
}
