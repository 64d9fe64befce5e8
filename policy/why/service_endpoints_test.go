package why

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestServiceSettingsDecideTheVerdict(t *testing.T) {
	const outside, outside6 = "203.0.113.7", "2001:db8:f::7"
	type changes = []func(*Snapshot)
	edit := func(change func(*Service)) func(*Snapshot) { return func(snap *Snapshot) { change(&snap.Services[0]) } }
	terminating := edit(func(s *Service) {
		s.Backends[0].Ready, s.Backends[1].Ready = false, false
		s.TerminatingBackends = slices.Clone(s.Backends)
	})
	readyOnFirstNode := edit(func(s *Service) {
		s.Backends = append(s.Backends, Backend{Address: netip.MustParseAddr("10.244.1.5"), Number: 8080, Node: "n-1", Ready: true})
	})
	local := edit(func(s *Service) { s.ExternalTrafficLocal = true })
	headless := edit(func(s *Service) { s.Headless, s.ClusterIPs = true, nil })
	pending := edit(func(s *Service) { s.ExternalIPs = nil })
	nodePort := edit(func(s *Service) { s.ExternalIPs, s.IsLoadBalancer = nil, false })
	ranges := edit(func(s *Service) { s.SourceRanges = kithtest.Prefixes("198.51.100.0/24") })
	otherProxy := edit(func(s *Service) { s.ProxyName = "other" })
	hints := edit(func(s *Service) { s.HasTopologyHints = true })
	affinity := edit(func(s *Service) { s.HasSessionAffinity = true })
	noEndpoints := edit(func(s *Service) { s.Backends = nil })
	onBothNodes := edit(func(s *Service) { s.ExternalIPs = kithtest.Addrs("192.0.2.1", "192.0.2.2") })
	renamedPort := edit(func(s *Service) { s.Ports[0].Name = "web" })
	ipv4EndpointOnly := edit(func(s *Service) { s.ClusterIPs, s.Backends = s.ClusterIPs[1:], s.Backends[:1] })
	routedVIP := func(snap *Snapshot) { snap.SecondaryIPOwners = nil }
	halfConverted := func(snap *Snapshot) { snap.Cluster.Nodes[0].PodCIDRs = snap.Cluster.Nodes[0].PodCIDRs[:1] }
	for _, tt := range []struct {
		from, to string
		changes  changes
		nat      agentapi.CheckResult // the result of the node's DNAT check, if it does not pass
		want     Verdict
		text     string
	}{
		{"web", "svc/api", changes{terminating}, "", Passes, "this endpoint is terminating"},
		{"web", "svc/api:8080", changes{terminating, headless}, "", Blocked, "DNS omits the terminating pods"},
		{outside, "node/n-2:30080", changes{terminating, readyOnFirstNode}, "", Passes, "→ shop/web"},
		{outside, "node/n-2:30080", changes{terminating, readyOnFirstNode, local}, "", Passes, "→ shop/api (10.244.2.7)"},
		{outside, "svc/api", nil, "", Passes, "192.0.2.100 → shop/api port 80"},
		{outside6, "svc/api", nil, "", Passes, "2001:db8::100 → shop/api port 80"},
		{outside, "svc/api", changes{local}, "", Blocked, "with externalTrafficPolicy: Cluster"},
		{outside, "svc/api", changes{pending}, "", Unclear, "the load balancer is pending"},
		{outside, "svc/api", changes{nodePort}, "", Unclear, "trace node/NAME:30080"},
		{outside, "svc/api", changes{nodePort, noEndpoints}, "", Blocked, "has no ready endpoint"},
		{outside, "svc/api", changes{pending, noEndpoints}, "", Blocked, "has no ready endpoint"},
		{outside, "svc/api", changes{onBothNodes}, "", Passes, "one of 2 paths"},
		{outside, "svc/api", changes{onBothNodes, local}, "", Unclear, "none of its pods is on n-1"},
		{outside, "10.96.0.7:80", nil, "", Blocked, "only from inside"},
		{outside, "svc/api", changes{ranges}, agentapi.CheckFailed, Blocked, "not in the loadBalancerSourceRanges"},
		{outside, "svc/api", changes{ranges, routedVIP}, agentapi.CheckFailed, Blocked, "not in the loadBalancerSourceRanges"},
		{outside6, "svc/api", changes{ranges}, agentapi.CheckFailed, Unclear, "does not translate"},
		{"web", "svc/api", changes{otherProxy}, agentapi.CheckFailed, Unclear, "kube-proxy ignores it"},
		{"web", "svc/api", changes{hints}, agentapi.CheckDiverted, Unclear, "prefers nearby endpoints"},
		{"web", "svc/api", changes{renamedPort}, "", Blocked, `its name is "web" in the Service, but "" in the EndpointSlice`},
		{"web", "svc/api", changes{ipv4EndpointOnly}, "", Blocked, "has no IPv6 endpoint"},
		{"web", "svc/api", changes{affinity}, agentapi.CheckDiverted, Unclear, "sessionAffinity"},
		{outside, "svc/api", changes{admitOnly("203.0.113.0/24")}, "", Blocked, "set externalTrafficPolicy: Local"},
		{outside, "svc/api", changes{admitOnly("203.0.113.0/24"), routedVIP}, "", Unclear, "set externalTrafficPolicy: Local"},
		{outside, "svc/api", changes{admitOnly("198.51.100.0/24"), routedVIP}, "", Unclear, "through n-2, it would fail"},
		{outside6, "node/n-1:30080", changes{halfConverted}, "", Blocked, "n-1 has no IPv6 pod CIDR"},
		{outside, "node/n-1:30080", changes{halfConverted}, "", Passes, ""},
	} {
		snap := dualStackCluster()
		for _, change := range tt.changes {
			change(&snap)
		}
		trace := mustPlan(t, snap, tt.from, tt.to)
		responses := healthyResponses(trace)
		if tt.nat != "" {
			responses[0].NodeTrace.Checks = nil
			responses[0].addCheck(agentapi.CheckNAT, tt.nat)
		}
		if r := trace.Complete(responses, time.Time{}); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%s → %s: got %s\nwant %s, %q", tt.from, tt.to, resultText(r), tt.want, tt.text)
		}
	}
}

func TestEachExternalIPOfAServiceIsTraced(t *testing.T) {
	snap := dualStackCluster()
	snap.Services[0].ExternalIPs = kithtest.Addrs("192.0.2.1", "192.0.2.2")
	trace := mustPlan(t, snap, "203.0.113.7", "svc/api")
	var dialed []netip.Addr
	for _, path := range append([]Trace{trace}, trace.Alternatives()...) {
		dialed = append(dialed, path.Requests()[0].Flow.Via.Addr())
	}
	if !slices.Equal(dialed, snap.Services[0].ExternalIPs) {
		t.Errorf("got traces through %s, want %s", dialed, snap.Services[0].ExternalIPs)
	}
}
