//go:build e2e

package sites

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// recoveryLimit is how long traffic may take to resume after a site's uplink returns.
const recoveryLimit = 15 * time.Second

// TestSiteRecoversFromUplinkOutages disconnects a site behind NAT for increasing durations. Its tunnels to the hub and
// to the other site must recover promptly, and no node may change its stored preshared keys.
func TestSiteRecoversFromUplinkOutages(t *testing.T) {
	fixture.SkipUnlessFull(t, "waits out eight minutes of outages")
	l := echo.NewCluster(fixture.Start(t, cluster.Spec{Name: "sites", Nodes: 3, Stack: cluster.IPv4, Topology: cluster.Sites}))
	l.Must(l.InstallKith(t.Context(), "encryptNodes: true"))
	l.StartServers()
	home, symmetric := l.Servers[1], l.Servers[2]
	awaitRelay(l, home, symmetric)
	keys := stablePresharedKeyChecksums(l)
	for _, length := range []time.Duration{25 * time.Second, 50 * time.Second, 120 * time.Second, 300 * time.Second} {
		l.Must(l.Disconnect(home.Name))
		time.Sleep(length)
		l.Must(l.Reconnect(home.Name))
		recovery := measureRecovery(l)
		t.Logf("after an outage of %s, all pairs carry traffic after %s", length, recovery.Round(100*time.Millisecond))
		if recovery > recoveryLimit {
			t.Errorf("after an outage of %s: got traffic after %s, want it within %s", length, recovery, recoveryLimit)
		}
		awaitRelay(l, home, symmetric)
		if now := stablePresharedKeyChecksums(l); now != keys {
			t.Errorf("after an outage of %s: got the preshared key files\n%swant them unchanged:\n%s", length, now, keys)
			keys = now
		}
	}
}

// stablePresharedKeyChecksums waits until no node's preshared key file has changed for five seconds, and returns the
// files' checksums.
func stablePresharedKeyChecksums(c *echo.Cluster) (checksums string) {
	c.Await("the preshared keys are stable", func() error {
		before := checksums
		time.Sleep(5 * time.Second)
		checksums = ""
		for _, m := range c.Servers {
			checksums += m.Name + " " + c.MustExec(m.Name, "sha256sum", "/var/lib/kith/preshared") + "\n"
		}
		if checksums != before {
			return fmt.Errorf("they changed to:\n%s", checksums)
		}
		return nil
	})
	return checksums
}

// measureRecovery returns the time until the pods of every pair of nodes have exchanged a datagram. It uses UDP, with a
// datagram every 200 ms, so that the result does not include TCP's retransmission backoff.
func measureRecovery(c *echo.Cluster) time.Duration {
	started := time.Now()
	var pairs sync.WaitGroup
	c.ForEachPair(func(from, to *echo.Node) {
		conn, err := echo.Path{ClientNetns: from.PodNetns, Network: "udp", To: netip.AddrPortFrom(to.PodIPs[0], echo.PodPort)}.Dial()
		c.Must(err)
		pairs.Go(func() {
			defer conn.Close()
			reply := make([]byte, 256)
			for time.Since(started) < fixture.WaitTimeout {
				next := time.Now().Add(200 * time.Millisecond)
				_ = conn.SetReadDeadline(next)
				// ignore the error: an ICMP error for an earlier datagram can fail this write
				_, _ = fmt.Fprintln(conn, echo.CleartextMarker)
				if _, err := conn.Read(reply); err == nil {
					return
				}
				time.Sleep(time.Until(next))
			}
		})
	})
	pairs.Wait()
	return time.Since(started)
}
