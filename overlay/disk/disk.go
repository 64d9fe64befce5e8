// Package disk stores the mesh state that must survive a restart: the node's signing key, its last claim, its preshared
// keys, a pending key rotation request, a cache of all Nodes, and the API server's endpoints.
//
// The files have mode 0600 and live in the state directory. The signing key is base64 text. The other files are JSON,
// preceded by a header line with the file's name, format version and checksum.
//
// Invariants:
//   - Writes are atomic, even across a crash. RemoveTempFiles removes leftover temporary files at the next start.
//   - A file that is truncated, modified or of another version is rejected entirely, with an error that gives the
//     reason.
//   - The signing key never appears in logs or formatted output.
//
// Out of scope: whether cached data is still valid (claims are verified again), and the contents of files that other
// packages store through File, such as WireGuard's private keys.
package disk

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Dir is the path of the agent's state directory.
type Dir string

// errInvalidFile is wrapped by the error for a state file that exists but is corrupt or has an unsupported version.
var errInvalidFile = errors.New("refused")

// The format version and names of the state files. schema.go defines their contents.
const (
	formatVersion = 1
	claimFile     = "claim"
	cacheFile     = "mesh"
)

// LoadClaim returns this node's last saved claim (signed key advertisement), or the zero value if there is none.
func (d Dir) LoadClaim() (claim.Stored, error) {
	var r claimRecord
	if err := d.load(claimFile, &r); err != nil {
		return claim.Stored{}, err
	}
	return claim.Stored(r), nil
}

// SaveClaim stores this node's claim (signed key advertisement). Call it before advertising the claim, so that the
// claim's epoch (sequence number) is never reused after a crash.
func (d Dir) SaveClaim(own claim.Stored) error { return d.save(claimFile, claimRecord(own)) }

// LoadCache returns the cached mesh state, or the zero value if there is none.
func (d Dir) LoadCache() (overlay.Cache, error) {
	var r meshRecord
	if err := d.load(cacheFile, &r); err != nil {
		return overlay.Cache{}, err
	}
	return r.toCache(), nil
}

// SaveCache stores the state that the agent needs to rebuild the mesh while the API server is unavailable.
func (d Dir) SaveCache(c overlay.Cache) error { return d.save(cacheFile, newMeshRecord(c)) }

func fileHeader(name string, body []byte) []byte {
	return fmt.Appendf(nil, "kith %s %d %x\n", name, formatVersion, sha256.Sum256(body))
}

func (d Dir) save(name string, v any) error {
	body, err := json.Marshal(v)
	if err == nil {
		err = d.File(name).Write(append(fileHeader(name, body), body...), time.Time{})
	}
	if err != nil {
		return fmt.Errorf("save state file %s: %w", name, err)
	}
	return nil
}

func (d Dir) load(name string, v any) error {
	file := d.File(name)
	text, err := file.Read()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	first, body, _ := bytes.Cut(text, []byte("\n"))
	if want := fmt.Appendf(nil, "kith %s %d ", name, formatVersion); !bytes.HasPrefix(first, want) {
		return fmt.Errorf("%s %w: it does not begin with %q", file, errInvalidFile, want)
	}
	if !bytes.Equal(append(first, '\n'), fileHeader(name, body)) {
		return fmt.Errorf("%s %w: checksum mismatch: the file was truncated or modified", file, errInvalidFile)
	}
	if err := json.Unmarshal(body, v); err != nil {
		return fmt.Errorf("%s %w: %v", file, errInvalidFile, err)
	}
	return nil
}
