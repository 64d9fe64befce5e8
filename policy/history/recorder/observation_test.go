package recorder

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
)

var _ observe.Sink = (*Recorder)(nil)

func TestStrayRecordIsNotAConnection(t *testing.T) {
	c := newTestCluster(t)
	reply := c.egress("203.0.113.7:48587")
	reply.Stray = flow.StrayLateReply
	c.connect("a", reply, flow.FinalStats{})
	c.run(2 * time.Minute)
	if got := c.history().Entries; len(got) != 0 {
		t.Errorf("got %+v, want no entries", got)
	}
}

func TestLossInAnotherNamespaceLeavesNoGap(t *testing.T) {
	c := newTestCluster(t)
	c.nodes["a"].LostIn("neighbor", flow.Allowed)
	c.nodes["b"].LostIn("shop", flow.Allowed)
	c.run(2 * time.Minute)
	c.checkGaps("b EventsLost")
}

func TestClientsHistoryHasDenialByAnotherNamespace(t *testing.T) {
	c := newTestCluster(t)
	denial := func(server string) []observe.Observation {
		o := c.egress(server)
		o.Direction, o.Verdict, o.Source.Node = flow.Ingress, flow.Denied, "a"
		o.Destination.Owner = &flow.Owner{Namespace: "data", Pod: "db-0", Workload: "StatefulSet/db"}
		return []observe.Observation{o}
	}
	c.nodes["a"].DeniedRemotely(denial("10.244.1.7:5432"))
	c.nodes["a"].Observed(denial("10.244.0.7:5433"))
	c.run(2 * time.Minute)
	for _, port := range []uint16{5432, 5433} {
		if e := c.entry(port); !e.DeniedByPeer || e.Subject.Name != "Deployment/web" || e.Verdict != history.Denied {
			t.Errorf("got %+v, want a denial by the peer", e)
		}
	}
}

func TestConnectionToProbedPortIsRecordedOnceItStaysOpen(t *testing.T) {
	c := newTestCluster(t)
	probe, pooled := c.egress("203.0.113.7:8080"), c.egress("203.0.113.7:8081")
	probe.MayBeProbe, pooled.MayBeProbe = true, true
	for range 2 {
		probe.Source.Port++
		c.nodes["a"].open = []observe.Observation{probe, pooled}
		c.nodes["a"].recordOpen(t.Context())
	}
	c.nodes["a"].open = nil
	c.run(time.Minute)
	if got := c.history().Entries; len(got) != 1 || got[0].Port != 8081 {
		t.Errorf("got %+v, want only the connection to port 8081", got)
	}
}

func TestChangingAliasesDoNotFillTheHistory(t *testing.T) {
	c := newTestCluster(t)
	for i := range 50 {
		o := c.egress("203.0.113.7:443")
		o.Destination.Domain, o.Destination.Aliases = "pay.example.com", fmt.Sprintf("edge%d.example.net", i)
		c.connect("a", o, flow.FinalStats{Answered: true})
	}
	c.run(time.Minute)
	if got := c.history().Entries; len(got) != maxAliasSets+1 || len(got[0].Peer.Aliases) != 0 || len(got[1].Peer.Aliases) != 1 {
		t.Errorf("got %+v, want one entry without aliases and %d with one", got, maxAliasSets)
	}
}

// TestNamespaceWith200WorkloadsFits gives each workload Helm's labels, six servers and six clients.
//
//kith:norace
func TestNamespaceWith200WorkloadsFits(t *testing.T) {
	const workloads, peers = 200, 6
	c := newTestCluster(t)
	who := func(i int) *flow.Owner {
		name := fmt.Sprint("checkout-service-", i%workloads)
		return &flow.Owner{Namespace: "shop", Pod: name, Workload: "Deployment/" + name, Labels: map[string]string{
			"app.kubernetes.io/name": name, "app.kubernetes.io/instance": name, "app.kubernetes.io/managed-by": "Helm",
			"app.kubernetes.io/part-of": "storefront", "app.kubernetes.io/version": "1.2.3", "helm.sh/chart": "service-1.0.0", "pod-template-hash": "6f9c7",
		}}
	}
	for i := range workloads * peers {
		client, server := i/peers, i/peers+1+i%peers
		o := c.egress("10.244.1.7:8080")
		o.Source.Owner, o.Destination.Owner = who(client), who(server)
		o.ServiceName = "shop/" + o.Destination.Pod
		c.connect([]string{"a", "b", "c"}[client%3], o, flow.FinalStats{Answered: true})
		o.Direction = flow.Ingress
		c.connect([]string{"a", "b", "c"}[server%3], o, flow.FinalStats{Answered: true})
	}
	c.run(2 * time.Minute)
	c.checkGaps()
	if got := len(c.history().Entries); got != 2*workloads*peers || len(c.stored) > 64<<10 {
		t.Errorf("got %d entries in %d bytes, want %d in at most 64 KiB", got, len(c.stored), 2*workloads*peers)
	}
	t.Logf("%d bytes", len(c.stored))
}

func TestDetailsThatMatterAfterAChangeAreStored(t *testing.T) {
	c := newTestCluster(t)
	self, shared := c.egress("10.244.0.5:8080"), c.egress("203.0.113.7:443")
	self.Destination.Owner, self.Service, self.ViaNodePort = self.Source.Owner, netip.MustParseAddrPort("192.0.2.11:30909"), true
	shared.Destination.Domain = "pay.example.com"
	c.connect("a", self, flow.FinalStats{Answered: true})
	c.connect("a", shared, flow.FinalStats{Answered: true})
	c.run(time.Minute)
	shared.Destination.OtherDomains = "auth.example.com"
	c.connect("a", shared, flow.FinalStats{Answered: true})
	c.run(time.Minute)
	if e := c.entry(8080); e.Peer.Name != e.Subject.Name || e.NodePort != self.Service {
		t.Errorf("got %+v, want a connection of the workload to itself, through a node port", e)
	}
	if e := c.entry(443); len(e.OtherDomains) != 1 {
		t.Errorf("got %+v, want another domain", e)
	}
}
