package recorder

import (
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/observe"
)

func TestConnectionThatOutlastsStartOfDNSInspectionIsLongLived(t *testing.T) {
	c := newTestCluster(t)
	n := c.nodes["a"]
	lasting, brief, named := c.egress("203.0.113.7:7000"), c.egress("203.0.113.7:443"), c.egress("203.0.113.8:7001")
	named.Destination.Domain = "pay.example.com"
	n.open = []observe.Observation{lasting, brief, named}
	open := n.scanUnnamed(t.Context(), nil)
	n.open[1].Connection.Source = netip.MustParseAddrPort("10.244.0.5:40001")
	n.scanUnnamed(t.Context(), open)
	n.open = nil
	c.run(time.Minute)
	if got := c.history().Entries; len(got) != 1 || got[0].Port != 7000 || !got[0].LongLived {
		t.Errorf("got %+v, want only a long-lived connection to port 7000", got)
	}
}

func TestLateDNSReplyIsNotAConnection(t *testing.T) {
	c := newTestCluster(t)
	reply := c.egress("203.0.113.7:48587")
	reply.Protocol, reply.Source.Port = "UDP", 53
	c.connect("a", reply, flow.Ending{})
	c.run(2 * time.Minute)
	if got := c.history().Entries; len(got) != 0 {
		t.Errorf("got %+v, want no entries", got)
	}
}
