package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/kithnet/kith/overlay/claim"
)

// DiscardIfCloned removes this package's files and keyFile if they were written by a node with another name, as on a
// cloned disk. It reports whether they were. The evidence is the stored claim, whose signatures cover the node's name.
// Without a readable claim nothing is removed: new keys would disconnect a node that its peers already know.
func (f Folder) DiscardIfCloned(node, keyFile string) (bool, error) {
	if !f.hasForeignClaim(node) {
		return false, nil
	}
	// Remove the claim last, so that the next start detects and finishes an interrupted removal.
	for _, name := range []string{signerFile, keyFile, secretsFile, cacheFile, claimFile} {
		if err := os.Remove(f.File(name).String()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return true, fmt.Errorf("discard the state of another node: %w", err)
		}
	}
	return true, nil
}

func (f Folder) hasForeignClaim(node string) bool {
	own, err := f.LoadOwn()
	if err != nil {
		return false
	}
	signed, err := claim.Parse(own.Sealed)
	return err == nil && !signed.MadeFor(node, own.UID)
}
