package agent

import (
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
)

func TestJoiningNodeCausesNoEvent(t *testing.T) {
	for _, tt := range []struct {
		kind              overlay.ProblemKind
		nodeAge, agentAge time.Duration
		wantEvents        int
	}{
		{overlay.ClaimMissing, time.Minute, time.Hour, 0},
		{overlay.ClaimMissing, time.Hour, time.Minute, 0},
		{overlay.ClaimMissing, time.Hour, time.Hour, 1},
		{overlay.KeyTaken, time.Minute, time.Minute, 1},
	} {
		lookup := func(name string) (overlay.Node, bool) {
			node, found := map[string]overlay.Node{"n2": {Created: time.Now().Add(-tt.nodeAge)}}[name]
			return node, found
		}
		all := []agentapi.Problem{engine.Diagnose(overlay.Problem{Kind: tt.kind, Node: "n2"})}
		if got := withoutJoiningNodes(all, time.Now().Add(-tt.agentAge), lookup); len(got) != tt.wantEvents {
			t.Errorf("%+v: got %d Events", tt, len(got))
		}
	}
}
