package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/kithnet/kith/overlay/claim"
)

// DiscardIfCloned removes this package's files and keyFile if a node with another name wrote them, as on a cloned disk,
// and reports whether that was the case. It detects a clone from the stored claim (signed key advertisement), whose
// signatures cover the node's name. If the claim is unreadable, nothing is removed, because new keys would disconnect a
// node that its peers already know.
func (d Dir) DiscardIfCloned(node, keyFile string) (bool, error) {
	if !d.hasForeignClaim(node) {
		return false, nil
	}
	// Remove the claim file last. If the removal is interrupted, the next start then detects the clone again and
	// finishes it.
	for _, name := range []string{signerFile, keyFile, presharedKeysFile, cacheFile, claimFile} {
		if err := os.Remove(d.File(name).String()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return true, fmt.Errorf("discard the state of another node: %w", err)
		}
	}
	return true, nil
}

func (d Dir) hasForeignClaim(node string) bool {
	own, err := d.LoadClaim()
	if err != nil {
		return false
	}
	signed, err := claim.Parse(own.Signed)
	return err == nil && !signed.IsForNode(node, own.UID)
}
