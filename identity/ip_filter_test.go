package identity_test

import (
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func podCIDRsByNode() map[string][]netip.Prefix {
	return map[string][]netip.Prefix{
		"n1": {netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("fd00:1::/64")},
		"n2": {netip.MustParsePrefix("10.244.2.0/24")},
	}
}

func podOnNode(name, node string, addresses ...string) identity.Pod {
	p := identity.Pod{Namespace: "a", Name: name, UID: name, Node: node}
	for _, a := range addresses {
		p.Addresses = append(p.Addresses, netip.MustParseAddr(a))
	}
	return p
}

// TestPodIPIsAcceptedOnlyWithinItsNodesPodCIDRs checks which IPs from a pod's status pass the filter. The
// result must be the same whether the node or the pod arrives first.
func TestPodIPIsAcceptedOnlyWithinItsNodesPodCIDRs(t *testing.T) {
	for name, tt := range map[string]struct{ inStatus, want identity.Pod }{
		"IPs in its node's pod CIDRs":   {podOnNode("p", "n1", "10.244.1.5", "fd00:1::5"), podOnNode("p", "n1", "10.244.1.5", "fd00:1::5")},
		"IP in another node's pod CIDR": {podOnNode("p", "n1", "10.244.2.5"), podOnNode("p", "n1")},
		"one valid and one invalid IP":  {podOnNode("p", "n1", "10.244.2.5", "fd00:1::5"), podOnNode("p", "n1", "fd00:1::5")},
		"IP outside all pod CIDRs":      {podOnNode("p", "n1", "192.0.2.7"), podOnNode("p", "n1")},
		"pod without a node":            {podOnNode("p", "", "10.244.1.5"), podOnNode("p", "")},
		"pod on an unknown node":        {podOnNode("p", "n9", "10.244.1.5"), podOnNode("p", "n9")},
		"IP family that the node lacks": {podOnNode("p", "n2", "fd00:1::5"), podOnNode("p", "n2")},
		"pod without an IP yet":         {podOnNode("p", "n1"), podOnNode("p", "n1")},
	} {
		t.Run(name, func(t *testing.T) {
			known, unknown := identity.NewIPFilter(), identity.NewIPFilter()
			known.SetPodCIDRs(podCIDRsByNode())
			got := known.Filter(tt.inStatus)
			late := unknown.Filter(tt.inStatus)
			if len(late.Addresses) > 0 {
				t.Errorf("accepted %v before any node is known", late.Addresses)
			}
			for _, p := range unknown.SetPodCIDRs(podCIDRsByNode()) {
				late = p
			}
			for _, got := range []identity.Pod{got, late} {
				if diff := cmp.Diff(tt.want, got, cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.Addr{})); diff != "" {
					t.Error(diff)
				}
			}
			if again := known.SetPodCIDRs(podCIDRsByNode()); len(again) > 0 {
				t.Errorf("unchanged pod CIDRs returned the pods %v, want none", again)
			}
		})
	}
}

// TestPodsWithRejectedIPsAreReported checks that WithRejectedIPs returns a pod only once its node's pod CIDRs are
// known, and only until the pod is corrected or deleted.
func TestPodsWithRejectedIPsAreReported(t *testing.T) {
	s := identity.NewIPFilter()
	s.FilterAll([]identity.Pod{podOnNode("early", "n9", "10.244.9.5"), podOnNode("honest", "n1", "10.244.1.5"), podOnNode("liar", "n1", "10.244.2.5"), podOnNode("nowhere", "", "10.244.1.6")})
	s.SetPodCIDRs(podCIDRsByNode())
	doubted := func() (names []string) {
		for _, p := range s.WithRejectedIPs() {
			names = append(names, p.Name)
		}
		return names
	}
	if diff := cmp.Diff([]string{"liar", "nowhere"}, doubted()); diff != "" {
		t.Error(diff)
	}
	s.Forget(identity.PodKey{Namespace: "a", Name: "nowhere"})
	s.Filter(podOnNode("liar", "n1", "10.244.1.7"))
	if names := doubted(); len(names) > 0 {
		t.Errorf("got pods with rejected IPs %v, want none", names)
	}
	if changed := s.SetPodCIDRs(map[string][]netip.Prefix{"n9": {netip.MustParsePrefix("10.244.9.0/24")}}); len(changed) != 1 || changed[0].Name != "early" || len(changed[0].Addresses) != 1 {
		t.Errorf("got %v after its node was added, want pod early with its IP", changed)
	}
}

// TestFilteredIPOwnershipIsIndependentOfEventOrder feeds nodes and pods in random orders through the pod IP filter into
// a Table, and expects the same owner for each IP.
func TestFilteredIPOwnershipIsIndependentOfEventOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 9), 9))
	pods := []identity.Pod{
		podOnNode("honest", "n2", "10.244.2.5"), podOnNode("liar", "n1", "10.244.2.5", "10.244.1.9"), podOnNode("nowhere", "", "10.244.1.9"),
		podOnNode("nobody's", "n3", "10.244.1.8"),
	}
	for range 200 {
		s, table := identity.NewIPFilter(), identity.NewTable()
		table.PutNamespace(identity.Namespace{Name: "a"})
		events := []func(){func() {
			for _, p := range s.SetPodCIDRs(podCIDRsByNode()) {
				table.PutPod(p)
			}
		}}
		for _, p := range pods {
			p.Labels = map[string]string{"name": p.Name}
			events = append(events, func() { table.PutPod(s.Filter(p)) })
		}
		r.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		for _, e := range events {
			e()
		}
		for address, want := range map[string]string{"10.244.2.5": "honest", "10.244.1.9": "liar", "10.244.1.8": ""} {
			got := ""
			if id := table.Lookup(netip.MustParseAddr(address)); id != nil {
				got = id.Labels().Get("name")
			}
			if got != want {
				t.Fatalf("%s is %q, want %q", address, got, want)
			}
		}
	}
}
