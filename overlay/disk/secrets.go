package disk

import (
	"slices"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/preshared"
)

const presharedKeysFile = "preshared"

// LoadSecrets returns the stored preshared keys, or nil if there are none.
func (f Folder) LoadSecrets() ([]preshared.Secret, error) {
	var all []presharedRecord
	err := f.load(presharedKeysFile, &all)
	var out []preshared.Secret
	for _, s := range all {
		if len(s.Key) == len(overlay.Preshared{}) {
			out = append(out, preshared.Secret{Pair: preshared.Pair{Own: s.Own, Other: s.Other}, Key: overlay.Preshared(s.Key), Number: s.Number})
		}
	}
	return out, err
}

// SaveSecrets replaces the stored preshared keys.
func (f Folder) SaveSecrets(all []preshared.Secret) error {
	out := make([]presharedRecord, 0, len(all))
	for _, s := range all {
		out = append(out, presharedRecord{Own: s.Own, Other: s.Other, Key: slices.Clone(s.Key[:]), Number: s.Number})
	}
	return f.save(presharedKeysFile, out)
}
