package preflight

import (
	"fmt"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

func TestNodeChecksOnlyPeerIPsThatPodsReachThroughTheTunnel(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*clusterFacts)
		want   string
	}{
		"default":             {func(*clusterFacts) {}, "[192.0.2.2]"},
		"family without pods": {func(s *clusterFacts) { s.nodes[1].InternalIPs = kithtest.Addrs("fd01::2", "192.0.2.2") }, "[192.0.2.2]"},
		"turned off":          {func(s *clusterFacts) { s.cfg.EncryptPodsToNodes = false }, "[]"},
		"one node":            {func(s *clusterFacts) { s.nodes = s.nodes[:1] }, "[]"},
		"other site":          {func(s *clusterFacts) { s.nodes[1].Labels = map[string]string{overlay.SiteLabel: "b"} }, "[]"},
		"other node network":  {func(s *clusterFacts) { s.cfg.NodeTraffic.CIDRs = kithtest.Prefixes("198.51.100.0/24") }, "[]"},
	} {
		s := factsWithoutProblems()
		tt.change(s)
		if got := fmt.Sprint(s.tunneledPeerIPs(s.nodes[0])); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestProblemOfPodsToNodesNamesTheKey(t *testing.T) {
	s := factsWithoutProblems()
	s.nodes[0].facts.PodsToNodesProblems = []agentapi.Problem{problems.ReversePathConflict("rule 7")}
	checkProblems(t, s, "error ReversePathConflict", "encryptPodsToNodes: false")
}
