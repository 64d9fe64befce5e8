package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

// TestLiveNodesCombineGossipAndProbesInOrder checks the view of node b. The first name is the leader, which must be the
// node that released agents elect to write conditions.
func TestLiveNodesCombineGossipAndProbesInOrder(t *testing.T) {
	responding := []path.Path{{Node: "a", Responsive: time.Unix(1, 0)}}
	for name, tt := range map[string]struct {
		members []overlay.Member
		paths   []path.Path
		want    string
	}{
		"alone":              {nil, nil, "b"},
		"first by name":      {[]overlay.Member{{Name: "c", Alive: true}, {Name: "b", Alive: true}}, nil, "b c"},
		"healthy peer":       {[]overlay.Member{{Name: "a", Alive: true}}, responding, "a b"},
		"broken tunnel":      {[]overlay.Member{{Name: "a", Alive: true}}, []path.Path{{Node: "a"}}, "a b"},
		"partitioned gossip": {[]overlay.Member{{Name: "a"}}, responding, "a b"},
		"dead peer":          {[]overlay.Member{{Name: "a"}}, []path.Path{{Node: "a"}}, "b"},
	} {
		if got := strings.Join(liveNodeNames("b", tt.members, tt.paths), " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
