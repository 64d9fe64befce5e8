package agent

import (
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/path"
)

func TestNewSigningKeyNeedsResponsesFromMostPeers(t *testing.T) {
	responded := path.Path{RoundTrip: time.Millisecond}
	for name, c := range map[string]struct {
		peers int
		paths []path.Path
		want  bool
	}{
		"single node":                      {0, nil, true},
		"not probed yet":                   {2, nil, false},
		"one peer was reinstalled as well": {2, []path.Path{responded, {}}, false},
		"one peer refuses":                 {3, []path.Path{responded, responded, {}}, true},
	} {
		if got := mostPeersHaveResponded(c.peers, c.paths); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
