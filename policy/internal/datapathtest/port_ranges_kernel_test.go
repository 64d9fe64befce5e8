//go:build kernel

package datapathtest

import (
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestPortRangesApplyOnlyToTheirOwnCIDRs checks the workaround for the kernel fault that ruleset.ListBlock4 describes.
// Without the workaround, Linux 5.10.223 refuses the equal ranges, and opens distinct ranges to the outside host.
//
//kith:guest
func TestPortRangesApplyOnlyToTheirOwnCIDRs(t *testing.T) {
	allow := func(a netip.Addr, first, last uint16) policy.Rule {
		return policy.Rule{
			Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: hostPrefix(a)}}},
			Ports: []policy.Port{{Protocol: identity.TCP, First: first, Last: last}},
		}
	}
	for name, step := range map[string]uint16{"equal ranges": 0, "distinct ranges": 256} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			l.startEchoServers()
			var rules policy.Rules
			var flows []testFlow
			for family, other := range parseAddrs("198.51.100.0", "2001:db8:9::") {
				rules = append(rules, allow(externalIPs[family], 80, 80))
				// Each range consists of 14 prefixes, and the fault needs more than 256. The last range contains 8080.
				for i := range uint16(32) {
					other = other.Next().Next()
					first := 7937 - step*(31-i)
					rules = append(rules, allow(other, first, first+253))
					if step == 0 {
						// The kernel finds a false duplicate only for an IP that is already in the set.
						rules = append(rules, allow(other, 22, 22))
					}
				}
				for _, port := range echoPorts {
					flows = append(flows, l.newFlow(l.pods[0].endpoint, l.outside.endpoint, family, identity.TCP, port))
				}
			}
			c := l.cluster()
			c.Policies = []policy.Policy{{Namespace: namespaceOf(l.pods[0].name), Name: "ranges", Subject: labels.Everything(), Egress: &rules}}
			l.enforce(c, l.attachments())
			for _, f := range l.findMismatches(flows, func(f testFlow) bool { return f.Port == 80 }) {
				t.Errorf("%s: got the wrong verdict, want only port 80 to be open", f)
			}
		})
	}
}
