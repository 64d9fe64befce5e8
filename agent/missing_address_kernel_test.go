//go:build kernel

package agent

import (
	"io"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/compile"
)

// TestNodeDoesNotForwardDecryptedTrafficForItsMissingIP sends to IPs that the server's Node lists and that no interface
// has, as while a network manager reconfigures a link. The server has a route to them on the underlay.
func TestNodeDoesNotForwardDecryptedTrafficForItsMissingIP(t *testing.T) {
	l := newNodeLab(t)
	present, missing := l.server.apiNode.InterfaceIPs, kithtest.Addrs("192.168.78.1", "fd00:78::1")
	l.server.apiNode.LostIPs = missing
	l.enableEncryption(l.server)
	l.enableEncryption(l.client)
	readable := l.startPlaintextCounter()
	l.connectAndEcho(l.client.testNetns, present, plaintextMarker)

	guarded := func(chain string) bool { return compile.DropCauseOf(chain, nil) == compile.CleartextOut }
	for i, to := range hostPrefixes(missing) {
		mustDo(t, "add a route", l.server.do(func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			return netlink.RouteAdd(&netlink.Route{Dst: ipNet(to), LinkIndex: link.Attrs().Index, Gw: l.client.apiNode.InterfaceIPs[i].AsSlice(), Flags: int(netlink.FLAG_ONLINK)})
		}))
		before := l.countedPackets(l.server, guarded)
		_, err := io.WriteString(l.dial(l.client.testNetns, "udp", 0, netip.AddrPortFrom(to.Addr(), echoPort)), plaintextMarker)
		mustDo(t, "send", err)
		l.waitUntil("the server drops the packet", func() bool {
			if got := readable(); got > 0 {
				t.Fatalf("got %d readable packets for %s on the underlay, want none", got, to.Addr())
			}
			return l.countedPackets(l.server, guarded) > before
		})
	}
}

// TestNodeIPIsEncryptedAsSoonAsItReturns configures the mesh while the client lacks its IPv6 address, which is the source
// of its routes to other nodes.
func TestNodeIPIsEncryptedAsSoonAsItReturns(t *testing.T) {
	l := newNodeLab(t)
	missing := kithtest.Addrs("fd00:78::2")
	l.client.apiNode.InterfaceIPs, l.client.apiNode.LostIPs = l.client.apiNode.InterfaceIPs[:1], missing
	l.client.apiNode.Addresses = l.client.apiNode.InterfaceIPs
	l.enableEncryption(l.server)
	mesh, _ := overlay.Compute(l.localSettings(l.client), l.apiNodes(), []claim.Claim{l.server.claim(), l.client.claim()}, nil)
	l.client.mesh = mesh
	l.restoreDeviceNames(l.client)
	_, err := l.client.applyPlan(t.Context(), mesh)
	mustDo(t, "apply the mesh without the address", err)
	l.renameDevices(l.client)
	l.loadNodeTable(l.client, compilerNetwork(l.client.apiNode.Name, l.apiNodes(), nil))

	readable := l.startPlaintextCounter()
	l.addAddresses(l.client, "eth0", missing)
	l.startEchoServer(l.client.testNetns, netip.AddrPortFrom(missing[0], echoPort))
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, plaintextMarker)
	l.connectAndEcho(l.server.testNetns, missing, plaintextMarker)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}
