//go:build e2e

package sites

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
)

// recoveryLimit is how long traffic may take to resume after a site's uplink returns.
const recoveryLimit = 15 * time.Second

// TestSiteRecoversFromUplinkOutages disconnects a site behind NAT for increasing durations. Its tunnels to the hub and
// to the other site must recover promptly, and no node may change its stored preshared keys.
func TestSiteRecoversFromUplinkOutages(t *testing.T) {
	l := startTestCluster(t, cluster.Spec{Name: "outages", Nodes: 3, Stack: cluster.IPv4, Topology: cluster.Sites})
	l.Must(l.InstallWithNodeEncryption(t.Context(), l.image, l.manifestPath()))
	l.startServers()
	home, symmetric := l.members[1], l.members[2]
	l.awaitRelay(home, symmetric)
	keys := l.stablePresharedKeyChecksums()
	for _, length := range []time.Duration{25 * time.Second, 50 * time.Second, 120 * time.Second, 300 * time.Second} {
		l.Must(l.Cut(home.Name))
		time.Sleep(length)
		l.Must(l.Heal(home.Name))
		recovery := l.measureRecovery()
		t.Logf("after an outage of %s, all pairs carry traffic after %s", length, recovery.Round(100*time.Millisecond))
		if recovery > recoveryLimit {
			t.Errorf("after an outage of %s: got traffic after %s, want it within %s", length, recovery, recoveryLimit)
		}
		l.awaitRelay(home, symmetric)
		if now := l.stablePresharedKeyChecksums(); now != keys {
			t.Errorf("after an outage of %s: got the preshared key files\n%swant them unchanged:\n%s", length, now, keys)
			keys = now
		}
	}
}

// stablePresharedKeyChecksums waits until no node's preshared key file has changed for five seconds, and returns the
// files' checksums.
func (c *testCluster) stablePresharedKeyChecksums() (checksums string) {
	c.await("the preshared keys are stable", func() error {
		before := checksums
		time.Sleep(5 * time.Second)
		checksums = ""
		for _, m := range c.members {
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
func (c *testCluster) measureRecovery() time.Duration {
	started := time.Now()
	var pairs sync.WaitGroup
	c.forEachPair(func(from, to *testNode) {
		conn, err := connPath{clientNetns: from.podNetns, network: "udp", to: netip.AddrPortFrom(to.podIPs[0], podPort)}.dial()
		c.Must(err)
		pairs.Go(func() {
			defer conn.Close()
			reply := make([]byte, 256)
			for time.Since(started) < waitTimeout {
				next := time.Now().Add(200 * time.Millisecond)
				_ = conn.SetReadDeadline(next)
				// ignore the error: an ICMP error for an earlier datagram can fail this write
				_, _ = fmt.Fprintln(conn, cleartextMarker)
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
