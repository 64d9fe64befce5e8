package engine

import (
	"fmt"
	"math"
	"testing"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/wireguard"
)

func TestNewNodeAdoptsGenerationOfMajority(t *testing.T) {
	for name, test := range map[string]struct {
		others              []uint32
		rotated, advertised bool
		want                uint32
	}{
		"first node":            {want: claim.FirstGeneration},
		"second node":           {others: []uint32{53}, want: 53},
		"during a rotation":     {others: []uint32{53, 52, 53, 52}, want: 52},
		"one of two is ahead":   {others: []uint32{9000, 52}, want: 52},
		"one is behind":         {others: []uint32{53, 0, 53}, want: 53},
		"all are below":         {others: []uint32{0, 1}, want: claim.FirstGeneration},
		"implausible":           {others: []uint32{math.MaxUint32}, want: claim.FirstGeneration},
		"the keys have rotated": {others: []uint32{52}, rotated: true, want: claim.FirstGeneration + 1},
		"the keys are in use":   {others: []uint32{3}, advertised: true, want: claim.FirstGeneration},
	} {
		keys, err := wireguard.LoadKeys(disk.Dir(t.TempDir()).File(wireguard.KeyFile))
		if err == nil && test.rotated {
			err = keys.Rekey()
		}
		if err != nil {
			t.Fatal(err)
		}
		claims := []claim.Claim{{Node: "new", Generation: 9000}} // left by an earlier installation
		if test.advertised {
			claims[0].Keys, claims[0].Generation = keys.Public()
		}
		for i, generation := range test.others {
			claims = append(claims, claim.Claim{Node: fmt.Sprint("n", i), Generation: generation})
		}
		err = AdoptGeneration("new", keys, claims)
		if _, got := keys.Public(); got != test.want || err != nil {
			t.Errorf("%s: got generation %d and error %v, want %d", name, got, err, test.want)
		}
	}
}
