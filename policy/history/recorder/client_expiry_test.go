package recorder

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
)

const day = 24 * time.Hour

// ingress returns an allowed connection from an external client to port 443 of the Deployment web.
func (c *testCluster) ingress(client string) observe.Observation {
	o := c.egress("10.244.0.5:443")
	o.Direction, o.Destination.Owner = flow.Ingress, o.Source.Owner
	o.Source = flow.Endpoint{Address: netip.MustParseAddr(client)}
	return o
}

// keepConnecting lets the clients connect to node b so often that its local entry never expires. It skips the time
// between their connections.
func (c *testCluster) keepConnecting(d time.Duration, clients ...string) {
	for end := c.now.Add(d); c.now.Before(end); {
		c.now = c.now.Add(4*time.Hour - time.Minute)
		for _, client := range clients {
			c.connect("b", c.ingress(client), answered())
		}
		c.run(time.Minute)
	}
}

func (c *testCluster) hasClient(ip string) bool {
	return slices.ContainsFunc(c.entry(443).PeerCIDRs, func(p netip.Prefix) bool { return p.Contains(netip.MustParseAddr(ip)) })
}

//kith:norace
func TestFormerClientsExpireWhileThePortIsInUse(t *testing.T) {
	for _, count := range []int{1, 2 * history.MaxPeerCIDRs} { // listed singly, and widened to the remaining client's network
		c := newTestCluster(t)
		for i := range count {
			c.connect("b", c.ingress(fmt.Sprint("192.0.2.", 100+i)), answered())
		}
		if c.keepConnecting(history.Retention, "192.0.2.1"); !c.hasClient("192.0.2.100") {
			t.Errorf("%d former clients: got %v after 30 days, want all clients", count, c.entry(443).PeerCIDRs)
		}
		c.keepConnecting(day+history.RefreshInterval, "192.0.2.1")
		if got, want := fmt.Sprint(c.entry(443).PeerCIDRs), "[192.0.2.1/32]"; got != want {
			t.Errorf("%d former clients: got %s, want %s", count, got, want)
		}
		if got := c.nodes["b"].Status().Writes; got > 5*32 {
			t.Errorf("%d former clients: got %d writes in 32 days, want at most five a day", count, got)
		}
	}
}

//kith:norace
func TestOneConnectionRenewsAKnownClient(t *testing.T) {
	for _, node := range []string{"b", "c"} { // with and without a local entry
		c := newTestCluster(t)
		for range 2 {
			c.connect(node, c.ingress("198.51.100.1"), answered())
			c.run(time.Minute)
			c.kill(node)
			c.start(node)
			c.keepConnecting(20*day, "192.0.2.1")
		}
		if !c.hasClient("198.51.100.1") {
			t.Errorf("node %s: got %v, want the client of 20 days ago too", node, c.entry(443).PeerCIDRs)
		}
	}
}

func TestUnlistedClientsAreStoredWithinTheLimit(t *testing.T) {
	c := newTestCluster(t)
	o := c.ingress("192.168.7.7")
	for i := range history.MaxPeerCIDRs {
		o.OtherClientCIDRs = append(o.OtherClientCIDRs, netip.MustParsePrefix(fmt.Sprintf("%d.0.2.0/24", 20+i)))
	}
	c.connect("b", o, answered())
	c.run(time.Hour)
	if got, want := fmt.Sprint(c.entry(443).PeerCIDRs), "[0.0.0.0/0 192.168.7.7/32]"; got != want {
		t.Errorf("got the clients %s, want %s", got, want)
	}
}
