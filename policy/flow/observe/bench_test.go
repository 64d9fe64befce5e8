package observe

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// addAllowingPolicies adds n policies, each of which allows shop/web to reach data/db-0.
func addAllowingPolicies(t testing.TB, o *Observer, n int) {
	web := policy.Peer{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"app": "web"})}
	rules := &policy.Rules{{Peers: []policy.Peer{web}, AllPorts: true}}
	err := o.WithCompiler(t.Context(), func(c *compile.Compiler) {
		for i := range n {
			c.PutPolicy(policy.Policy{Namespace: "data", Name: fmt.Sprint("db-", i), Subject: labels.Everything(), Ingress: rules, Egress: rules})
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}

// BenchmarkRecordConnections measures one batch of connections that start and end.
func BenchmarkRecordConnections(b *testing.B) {
	for _, c := range []struct{ connections, ports, policies int }{{10, 1, 1}, {90, 1, 1}, {90, 60000, 1}, {90, 60000, 500}} {
		b.Run(fmt.Sprintf("connections=%d/ports=%d/policies=%d", c.connections, c.ports, c.policies), func(b *testing.B) {
			o, _ := newNodeObserver()
			o.Sink = nil
			addAllowingPolicies(b, o, c.policies)
			e := newConnection("10.244.1.5:1", "10.244.2.7:1", time.Now())
			var events []flow.ConntrackEvent
			for n := 0; b.Loop(); events = events[:0] {
				e.At = e.At.Add(time.Second)
				for range c.connections {
					n++
					e.Source, e.Destination = withPort(e.Source, 1+n%60000), withPort(e.Destination, 1000+n%c.ports)
					end := e
					end.FinalStats = &flow.FinalStats{}
					events = append(events, e, end)
				}
				o.enqueueConntrackEvents(events, 0)
				o.processBatch(b.Context(), func() {})
			}
		})
	}
}

func withPort(a netip.AddrPort, port int) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr(), uint16(port))
}
