package agent

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/overlay"
)

// TestLiveNodesCombineGossipAndProbesInOrder checks the view of node b. The first name is the leader, which must be the
// node that released agents elect to write conditions.
func TestLiveNodesCombineGossipAndProbesInOrder(t *testing.T) {
	responding := []string{"a"}
	for name, tt := range map[string]struct {
		members    []overlay.Member
		responsive []string
		want       string
	}{
		"alone":              {nil, nil, "b"},
		"first by name":      {[]overlay.Member{{Name: "c", Alive: true}, {Name: "b", Alive: true}}, nil, "b c"},
		"healthy peer":       {[]overlay.Member{{Name: "a", Alive: true}}, responding, "a b"},
		"broken tunnel":      {[]overlay.Member{{Name: "a", Alive: true}}, nil, "a b"},
		"partitioned gossip": {[]overlay.Member{{Name: "a"}}, responding, "a b"},
		"dead peer":          {[]overlay.Member{{Name: "a"}}, nil, "b"},
	} {
		if got := strings.Join(liveNodeNames("b", tt.members, tt.responsive), " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
