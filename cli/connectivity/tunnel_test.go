package connectivity

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestPodsToNodesPassesOnlyIfEveryRouteIsVerified(t *testing.T) {
	type peer = agentapi.Peer
	encrypted, plain := peer{PodsToNodeEncrypted: true}, peer{}
	configured := func(p peer) *agentapi.Report { return &agentapi.Report{EncryptPodsToNodes: true, Peers: []peer{p}} }
	notConfigured := func(p peer) *agentapi.Report { return &agentapi.Report{Peers: []peer{p}} }
	for _, tt := range []struct {
		name          string
		first, second *agentapi.Report
		want          Outcome
		says          string
	}{
		{"default", configured(encrypted), configured(encrypted), Passed, "verified 2 of 2 routes"},
		{"not in effect in one direction", configured(encrypted), configured(plain), Failed, "verified 1 of 2 routes"},
		{"conversion to dual stack", configured(encrypted), configured(plain), NotRun, "different IP families"},
		{"rollout", configured(plain), notConfigured(plain), NotRun, "not encrypted on 2 of 2 routes"},
		{"turned off", notConfigured(plain), notConfigured(plain), NotRun, "encryptPodsToNodes is off"},
		{"silent agent", configured(encrypted), nil, NotRun, "no agent reported"},
	} {
		tt.first.Peers[0].Node = "n2"
		if tt.second != nil {
			tt.second.Peers[0].Node = "n1"
		}
		haveSameFamilies := func(_, _ string) bool { return tt.name != "conversion to dual stack" }
		got := checkPodsToNodes([]Agent{{Node: "n1", Report: tt.first}, {Node: "n2", Report: tt.second}}, []string{"n1", "n2"}, haveSameFamilies)
		if got.Outcome != tt.want || !strings.Contains(got.Summary, tt.says) {
			t.Errorf("%s: got %s with %q, want %s with %q", tt.name, got.Outcome, got.Summary, tt.want, tt.says)
		}
	}
}
