package disk

import (
	"slices"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/preshared"
)

const presharedKeysFile = "preshared"

// LoadPresharedKeys returns the stored preshared keys, or nil if there are none.
func (d Dir) LoadPresharedKeys() ([]preshared.Secret, error) {
	var all []presharedRecord
	err := d.load(presharedKeysFile, &all)
	var out []preshared.Secret
	for _, s := range all {
		if len(s.Key) == len(overlay.PresharedKey{}) {
			out = append(out, preshared.Secret{KeyPair: preshared.KeyPair{Local: s.Local, Remote: s.Remote}, Key: overlay.PresharedKey(s.Key), Sequence: s.Sequence})
		}
	}
	return out, err
}

// SavePresharedKeys replaces the stored preshared keys.
func (d Dir) SavePresharedKeys(all []preshared.Secret) error {
	out := make([]presharedRecord, 0, len(all))
	for _, s := range all {
		out = append(out, presharedRecord{Local: s.Local, Remote: s.Remote, Key: slices.Clone(s.Key[:]), Sequence: s.Sequence})
	}
	return d.save(presharedKeysFile, out)
}
