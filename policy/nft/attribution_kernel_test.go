//go:build kernel

package nft

import (
	"net/netip"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// awaitDeniedRecord calls send until a denial is recorded, and returns the first such record.
func (a audited) deniedRecord(send func()) (record string) {
	a.Helper()
	a.until("a denial is recorded", func() bool {
		send()
		for _, record = range a.records() {
			if strings.Contains(record, "denied at") {
				return true
			}
		}
		return false
	})
	return record
}

// TestRepliesOfDeniedConnectionAreAttributedToIt checks that after a policy denies an open connection, the server's
// packets are dropped and recorded as part of that connection. If they were recorded as a connection to the client's
// port, which the policies allow, they would raise the problem KernelDisagrees.
func TestRepliesOfACutConnection(t *testing.T) {
	for _, kind := range []string{"data", "ICMP error"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			families(t, func(t *testing.T, family int) {
				a := newAudited(t, nil)
				client, server := a.pods[3], a.pods[1]
				open := a.call(a.between(client.end, server.end, family, identity.TCP, 4321))
				cut := func(c *compile.Compiler) { c.PutPolicy(isolates("pod1", policy.Ingress)) }
				must(t, "cut", a.enforcer.Await(t.Context(), cut, func(*compile.Compiler) bool { return true }))
				word := newWord()
				send := func() { _, _ = open.server.Write([]byte(word)) }
				if kind != "data" {
					quoted := tcpPacket(open.flow, netip.MustParseAddrPort(open.client.LocalAddr().String()).Port(), ack, word)
					unreachable := icmpPacket(a.between(server.end, client.end, family, icmp, 0), []byte{3, 1}[family], string(quoted.bytes()))
					send = func() { a.inject(server, a.toRouter(server, unreachable)) }
				}
				got := a.deniedRecord(func() {
					if a.seen(client.end, word, soon, send) {
						t.Fatal("a denied packet was delivered")
					}
				})
				if want := "odd/pod3 → odd/pod1:4321 TCP  denied at ingress: no rule of odd/pod1-ingress allows it"; !strings.Contains(got, want) {
					t.Errorf("recorded %q, want %q", got, want)
				}
			})
		})
	}
}

// TestDeniedHairpinIsExplained checks that a ClusterNetworkPolicy applies to a pod that reaches itself through a
// Service, and that the flow record names the policy even though the kernel's log entry omits the Service.
func TestDeniedHairpinIsExplained(t *testing.T) {
	deny := isolates("pod0", policy.Ingress, policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true})
	deny.Tier, deny.Name, deny.Namespace, deny.Namespaces = policy.Admin, "closed", "", labels.Everything()
	a := newAudited(t, []policy.Policy{deny})
	f := a.between(a.pods[0].end, a.pods[0].end, 0, identity.TCP, 80)
	f.by = netip.MustParseAddrPort("10.96.0.10:80")
	a.toService(f.by.Addr(), f.Destination)
	if got := a.deniedRecord(func() { a.passes(f, soon) }); !strings.Contains(got, "denied at ingress by closed") {
		t.Errorf("recorded %q, want the policy's name", got)
	}
}
