package preflight

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay"
)

// checkProblems compares the severities and codes of a report, and requires a substring in its text.
func checkProblems(t *testing.T, s *clusterFacts, want, detail string) {
	t.Helper()
	r := s.evaluate()
	var got []string
	for _, p := range r.Problems {
		got = append(got, fmt.Sprint(p.Severity, " ", p.Code))
	}
	var text strings.Builder
	if r.Print(&text); strings.Join(got, ", ") != want || !strings.Contains(text.String(), detail) {
		t.Errorf("want %q with %q, got:\n%s", want, detail, &text)
	}
}

func TestPortProblemsDependOnWhatWasObserved(t *testing.T) {
	ports := []nodetask.Port{{Protocol: "udp", Number: 52000, Setting: "wireguard.port"}}
	withError := func(text string) []nodetask.Port {
		return []nodetask.Port{{Protocol: "udp", Number: 52000, Error: text}}
	}
	blocked, now := nodetask.Path{Node: "n1", BlockedPorts: ports}, time.Now()
	for _, tt := range []struct {
		want, detail string
		change       func(s *clusterFacts, n, peer *node)
	}{
		{"error PortBlocked", "52000 of node n1", func(_ *clusterFacts, n, _ *node) { n.probeResults = []nodetask.Path{blocked} }},
		{"error PortBlocked", "these nodes: network is unreachable\n  Nodes:  n0\n  Remedy: Add a route", func(_ *clusterFacts, n, _ *node) {
			n.probeResults = []nodetask.Path{{Node: "n1", NoRoute: true, BlockedPorts: withError("network is unreachable")}}
		}},
		{"error PortBlocked", "these nodes: connection refused\n  Nodes:  n0\n  Remedy: Allow the port", func(_ *clusterFacts, n, _ *node) {
			n.probeResults = []nodetask.Path{{Node: "n1", BlockedPorts: withError("connection refused")}}
		}},
		{"error NodeAddressRefused", "--node-ip", func(_ *clusterFacts, n, peer *node) { // the shared IP explains the failed probe
			peer.InternalIPs, peer.facts.Underlay = n.InternalIPs, n.facts.Underlay
			n.probeResults = []nodetask.Path{blocked}
		}},
		{"error PortInUse", "cannot bind UDP port 52000: permission denied", func(_ *clusterFacts, n, _ *node) { n.facts.BusyPorts = withError("permission denied") }},
		{"warning PortsUnchecked", "OutOfpods", func(_ *clusterFacts, n, _ *node) { n.noteProbeError(errors.New("OutOfpods")) }},
		{"warning PortsUnchecked", "tunnel", func(_ *clusterFacts, n, _ *node) { n.probeResults = []nodetask.Path{{Node: "n1", Tunneled: true}} }},
		{"error NodeUnreachable", "n1", func(_ *clusterFacts, n, peer *node) { // the peer died during the probes
			n.probeResults = []nodetask.Path{blocked}
			peer.noteProbeError(nodepod.ErrNodeUnreachable)
		}},
		{"error PortBlocked", "52000 of hub n1", func(_ *clusterFacts, n, _ *node) {
			n.Labels, n.probeResults = map[string]string{overlay.SiteLabel: "home"}, []nodetask.Path{blocked}
		}},
		{"error PortInUse", "52000", func(s *clusterFacts, n, _ *node) {
			n.hasAgent, n.facts.BusyPorts = true, ports
			s.configChanged, n.agentCreated = now, now
		}},
		{"warning PortInUse", "earlier configuration", func(s *clusterFacts, n, _ *node) {
			n.hasAgent, n.facts.BusyPorts = true, ports
			s.configChanged, n.agentCreated = now, now.Add(-time.Second)
		}},
	} {
		s := factsWithoutProblems()
		s.nodes[1].responderPod = "responder"
		tt.change(s, s.nodes[0], s.nodes[1])
		checkProblems(t, s, tt.want, tt.detail)
	}
}

func TestNodesProbeOnlyPublicPortsOfHubsInOtherSites(t *testing.T) {
	s := factsWithoutProblems()
	s.nodes[0].Labels = map[string]string{overlay.SiteLabel: "home"}
	for _, n := range s.nodes {
		n.responderPod = "responder"
		n.facts.ListeningPorts = []nodetask.Port{{Protocol: "udp", Number: 51821, Setting: "wireguard.port"}, {Protocol: "udp", Number: 7950, Setting: "gossip.port"}}
	}
	s.nodes[1].Endpoint = "203.0.113.10:40000"
	if peers := s.peersToProbe(0); len(peers) != 1 || fmt.Sprint(peers[0].Address, peers[0].Ports) != "203.0.113.10 [{udp 40001 wireguard.port }]" {
		t.Errorf("got %+v, want the hub's second public port", peers)
	}
	if peers := s.peersToProbe(1); len(peers) > 0 {
		t.Errorf("the hub probes %+v, want no node behind NAT", peers)
	}
}

func TestNodesJoinedOverVPNGetOnlyWarnings(t *testing.T) {
	s, ip := factsWithoutProblems(), netip.MustParseAddr("100.101.102.103")
	n := s.nodes[0]
	n.ExternalIPs, n.facts.TailscaleIPs = []netip.Addr{ip}, []netip.Addr{ip}
	checkProblems(t, s, "", "")
	s.cfg.EncryptNodes = true
	checkProblems(t, s, "warning TailscaleConflict", "nodeTraffic.cidrs")
	s.cfg.NodeTraffic.CIDRs = kithtest.Prefixes("192.0.2.0/24")
	n.facts.MTU = 1280
	checkProblems(t, s, "warning MTU", "MTU is 1280")
	s.cfg.Underlay.MTU = 1400
	checkProblems(t, s, "error MTU", "underlay.mtu is 1400")
}

func TestCNIDirectoryRemedyOutlastsSnapRefresh(t *testing.T) {
	s := factsWithoutProblems()
	s.nodes[0].facts.Runtime.BinDirs = []string{"/var/snap/microk8s/7964/opt/cni/bin"}
	checkProblems(t, s, "error CNIDirectory", "Set cni.binDir to /var/snap/microk8s/current/opt/cni/bin")
}

func TestOnlyEnabledCiliumSettingsCount(t *testing.T) {
	feature := ciliumFeature{keys: []string{"key"}}
	for value, want := range map[string]int{"true": 1, "strict": 1, "3": 1, "false": 0, "False": 0, "disabled": 0, "0": 0, "": 0} {
		if got := feature.enabledKeys(map[string]string{"key": value}); len(got) != want {
			t.Errorf("value %q: got %q, want %d enabled keys", value, got, want)
		}
	}
}
