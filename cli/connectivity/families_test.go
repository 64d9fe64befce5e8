package connectivity

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// plannedPairs returns the distinct clients and destinations of each check's connections to IPs that start with prefix.
func plannedPairs(p topology, prefix string) map[string]string {
	cut, kept := establishedChecks(p)
	pairs := map[string][]string{}
	for _, c := range slices.Concat(basicChecks(p), policyChecks(p), []check{cut, kept}) {
		for _, w := range c.Connections {
			if to, err := netip.ParseAddrPort(w.Request.Address); err == nil && strings.HasPrefix(to.Addr().String(), prefix) {
				pairs[c.Name] = append(pairs[c.Name], w.From+">"+strings.TrimPrefix(w.To, "Service "))
			}
		}
	}
	joined := map[string]string{}
	for name, all := range pairs {
		slices.Sort(all)
		joined[name] = strings.Join(slices.Compact(all), " ")
	}
	return joined
}

func TestEachStageOfDualStackConversionTestsOnlySharedFamilies(t *testing.T) {
	const allPairs, ring = "n1>n1 n1>n2 n2>n1 n2>n2", "n1>n2 n2>n1"
	dropPodFamily := func(n *node) {
		n.OpenPod.Addresses, n.ClosedPod.Addresses = n.OpenPod.Addresses[:1], n.ClosedPod.Addresses[:1]
	}
	for _, tt := range []struct {
		name   string
		change func(*topology)
		pairs  map[string]string // in the new family
		notRun string            // NEW is the new family
	}{
		{
			"no node is converted", func(p *topology) { dropPodFamily(&p.Nodes[0]); dropPodFamily(&p.Nodes[1]) },
			map[string]string{}, "pods have no NEW addresses",
		},
		{
			"one node is converted", func(p *topology) { dropPodFamily(&p.Nodes[0]) },
			map[string]string{Pods: "n2>n2", MTU: "n2>n2", ClusterIP: "n2>open", Hairpin: "n2>near", NodePort: "n2>n2", HostPort: "n2>n2"},
			"no usable NEW pod CIDR on n1; see kith status",
		},
		{
			"Services are single-stack", func(p *topology) { p.ServiceIPs, p.LocalServiceIPs = p.ServiceIPs[:1], p.LocalServiceIPs[:1] },
			map[string]string{Pods: allPairs, MTU: allPairs, HostPort: allPairs, Policy: ring}, "the cluster has no NEW Service range",
		},
		{
			"one node has a single IP", func(p *topology) { p.Nodes[0].Addresses = p.Nodes[0].Addresses[:1] },
			map[string]string{Pods: allPairs, MTU: allPairs, ClusterIP: "n1>open n2>open", Hairpin: "n1>near n2>near", NodePort: "n2>n2", HostPort: "n2>n2", Policy: ring},
			"no NEW InternalIP on n1; see the kubelet's --node-ip",
		},
	} {
		for family, prefixes := range map[string][]string{"IPv6": {"10.0.0.", "fd00::"}, "IPv4": {"fd00::", "10.0.0."}} {
			p := testTopology(2, prefixes...)
			oldFamily := plannedPairs(p, prefixes[0])
			tt.change(&p)
			for range 2 {
				slices.Reverse(p.Nodes)
				name := fmt.Sprintf("%s, adding %s, %s first", tt.name, family, p.Nodes[0].Name)
				if diff := cmp.Diff(tt.pairs, plannedPairs(p, prefixes[1])) + cmp.Diff(oldFamily, plannedPairs(p, prefixes[0])); diff != "" {
					t.Errorf("%s: connections (-want +got):\n%s", name, diff)
				}
				var got []string
				for _, c := range p.unavailableChecks() {
					got = append(got, c.SkipReason)
				}
				if want := strings.ReplaceAll(tt.notRun, "NEW", family); !slices.Equal(got, []string{want}) {
					t.Errorf("%s: got the reasons %q, want %q", name, got, want)
				}
			}
		}
	}
}

func TestPodsWithoutASharedFamilyAreStillTested(t *testing.T) {
	p := testTopology(2, "10.0.0.")
	p.Nodes[1] = testTopology(2, "fd00::").Nodes[1]
	if got, want := plannedPairs(p, "fd00::")[Pods], "n1>n2 n2>n2"; got != want {
		t.Errorf("got the IPv6 connections %q, want %q", got, want)
	}
}

func TestPodWithoutAnIPFromItsNodesPodCIDRIsAFailure(t *testing.T) {
	const v4, v6 = "10.0.0.0/24", "fd00::/64"
	for name, tt := range map[string]struct {
		others   topology
		podCIDRs []string
		failures int
	}{
		"the node is not converted": {testTopology(2, "10.0.0.", "fd00::"), []string{v4}, 0},
		"its IPv6 CIDR is rejected": {testTopology(2, "10.0.0.", "fd00::"), []string{v4, v6}, 1},
		"nothing uses IPv6":         {testTopology(2, "10.0.0."), []string{v4, v6}, 0},
	} {
		p := tt.others
		p.Nodes[0] = testTopology(1, "10.0.0.").Nodes[0]
		p.Nodes[0].podCIDRs = tt.podCIDRs
		if got := p.unusedPodCIDRs(); len(got) != tt.failures {
			t.Errorf("%s: got %v, want %d failures", name, got, tt.failures)
		}
	}
}
