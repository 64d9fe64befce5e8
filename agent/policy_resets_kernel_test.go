//go:build kernel

package agent

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

func TestPeersOfDeletedPodAreReset(t *testing.T) {
	for name, prepare := range map[string]func(resetLab){
		"the peer's node ignores notices": func(l resetLab) { l.far.isOff.Store(true) },
		"the peer's node drops probes": func(l resetLab) {
			l.allowOnly(l.far, echoPort)
			// Without its identity, the pod is denied. It is not orphaned, so only the notice can end the connections.
			l.change(l.far, func(c *compile.Compiler) { c.PutPod(tunnelPod(l.near.apiNode.Name, "tunnel")) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newResetLab(t)
			var peers []*net.TCPConn
			var listeners []*net.TCPListener
			for family, pod := range l.near.attachment.Addresses {
				own := l.listenTCP(l.near.testNetns, netip.AddrPortFrom(underlayAddrs(1)[family], 0))
				_, ownNodeServer := l.connectTo(l.near.pod, own)
				_, podServer := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[family], echoPort)
				_, masqueradedServer := l.connect(l.near.pod, l.far.testNetns, underlayAddrs(2)[family], 0)
				podClient, _ := l.connect(l.far.pod, l.near.pod, pod, echoPort)
				ownNodeClient, _ := l.connect(l.near.testNetns, l.near.pod, pod, 0)
				otherNodeClient, _ := l.connect(l.far.testNetns, l.near.pod, pod, 0)
				peers = append(peers, ownNodeServer, podServer, masqueradedServer, podClient, ownNodeClient, otherNodeClient)
				listeners = append(listeners, own)
			}
			prepare(l)
			l.detach(l.near.attachment)
			l.requireReset(peers...)
			for _, listener := range listeners {
				l.requireWorking(l.connectTo(l.far.testNetns, listener))
			}
			for _, n := range l.nodes {
				if got := l.countedPackets(n, func(chain string) bool { return strings.HasSuffix(chain, "routing") }); got > 0 {
					t.Errorf("the cleartext guards of %s dropped %d packets, want none", n.apiNode.Name, got)
				}
			}
		})
	}
}

// TestPeerThatHasAllDataIsNotReset covers a job that exits before its peer has read the result.
func TestPeerThatHasAllDataIsNotReset(t *testing.T) {
	l := newResetLab(t)
	job, reader := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[0], 0)
	// IPv6 entries are deleted with or after IPv4 entries, so this reset is not queued earlier.
	_, hung := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[1], 0)
	_, err := io.WriteString(job, "result")
	mustDo(t, "write", err)
	mustDo(t, "close", job.CloseWrite())
	l.waitUntil("the FIN is acknowledged", func() bool {
		entry, _ := l.entryOf(l.near, job)
		return entry.ClientClosedFirst && !entry.Unacknowledged
	})
	l.detach(l.near.attachment)
	l.requireReset(hung)
	if got, err := io.ReadAll(reader); string(got) != "result" || err != nil {
		t.Errorf("got %q and %v, want the result", got, err)
	}
	if _, err := reader.Write([]byte{1}); err != nil {
		t.Errorf("write: got %v, want a socket that was not reset", err)
	}
}

func TestLastingDenialResetsBothEndsAndNoOthers(t *testing.T) {
	l := newResetLab(t)
	var denied []*net.TCPConn
	var allowed [][2]*net.TCPConn
	var closing []*net.TCPConn
	deny := func(client, server *net.TCPConn) { denied = append(denied, client, server) }
	allow := func(client, server *net.TCPConn) { allowed = append(allowed, [2]*net.TCPConn{client, server}) }
	for family, pod := range l.near.attachment.Addresses {
		deny(l.connect(l.far.pod, l.near.pod, pod, 0))
		deny(l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[family], 0))
		deny(l.connect(l.near.pod, l.far.testNetns, underlayAddrs(2)[family], 0))
		allow(l.connect(l.far.pod, l.near.pod, pod, echoPort))
		allow(l.connect(l.near.testNetns, l.near.pod, pod, 0))
		deny(l.connect(l.near.pod, l.near.testNetns, underlayAddrs(1)[family], 0)) // the Node does not list its IPv6 address
		client, server := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[family], 0)
		closing, denied = append(closing, client), append(denied, server)
	}
	l.allowOnly(l.near, echoPort)
	for _, end := range closing {
		end.Close() // conntrack sees the FIN that the policy drops
	}
	l.requireReset(denied...)
	for _, ends := range allowed {
		l.requireWorking(ends[0], ends[1])
	}
}

func TestPeerOfPodOnDeadNodeIsReset(t *testing.T) {
	l := newResetLab(t)
	l.allowOnly(l.near, echoPort)
	_, server := l.connect(l.far.pod, l.near.pod, l.near.attachment.Addresses[0], echoPort)
	l.far.isOff.Store(true)
	l.change(l.near, func(c *compile.Compiler) {
		c.DeletePod(identity.PodKey{Namespace: tunnelPodNamespace, Name: l.far.apiNode.Name})
	})
	l.requireReset(server)
}
