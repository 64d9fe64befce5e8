//go:build kernel

package agent

import (
	"net/netip"
	"os"
	"testing"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
)

func newIPVSLab(t *testing.T) nodeLab {
	if _, err := netlink.GenlFamilyGet("IPVS"); err != nil && os.Getenv("KITH_IPVS") != "required" {
		t.Skip("NOT CHECKED here: this kernel has no IPVS; the guest's has")
	}
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	return l
}

// addIPVSServices makes a node forward a TCP and a UDP port of each service IP to the echo port of a backend. Both
// lists have an IPv4 and an IPv6 address.
func (l nodeLab) addIPVSServices(n *tunnelNode, services []netip.Addr, port uint16, backends []netip.Addr) {
	handle, err := ipvs.New(n.path)
	mustDo(l, "open IPVS", err)
	defer handle.Close()
	mustDo(l, "enable conntrack for IPVS", n.do(func() error { return os.WriteFile("/proc/sys/net/ipv4/vs/conntrack", []byte("1"), 0) }))
	for i, addr := range services {
		for _, protocol := range []uint16{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			family, netmask := []uint16{unix.AF_INET, unix.AF_INET6}[i], []uint32{0xffffffff, 128}[i]
			s := &ipvs.Service{Address: addr.AsSlice(), Port: port, Protocol: protocol, SchedName: ipvs.RoundRobin, AddressFamily: family, Netmask: netmask}
			mustDo(l, "add a Service", handle.NewService(s))
			mustDo(l, "add its endpoint", handle.NewDestination(s, &ipvs.Destination{
				Address: backends[i].AsSlice(), Port: echoPort, Weight: 1, AddressFamily: family, ConnectionFlags: ipvs.ConnectionFlagMasq,
			}))
		}
	}
}

//kith:guest
func TestIPVSToNodeAddressUsesTheTunnel(t *testing.T) {
	l := newIPVSLab(t)
	services := kithtest.Addrs("10.96.0.1", "fd00:96::1")
	l.addAddresses(l.client, "lo", services)
	l.addIPVSServices(l.client, services, echoPort, l.server.apiNode.InterfaceIPs)
	readable := l.startPlaintextCounter()
	l.connectAndEcho(l.client.pod, services, plaintextMarker)
	l.connectAndEcho(l.client.testNetns, services, plaintextMarker)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}

// TestIPVSRepliesToAnotherNodeUseTheTunnel connects to a NodePort of another node. IPVS repeats the route lookup for the
// replies, without a protocol before Linux 5.13.
//
//kith:guest
func TestIPVSRepliesToAnotherNodeUseTheTunnel(t *testing.T) {
	const nodePort = 30080
	l := newIPVSLab(t)
	for _, addr := range l.server.attachment.Addresses {
		l.startEchoServer(l.server.pod, netip.AddrPortFrom(addr, echoPort))
	}
	l.addIPVSServices(l.server, l.server.apiNode.InterfaceIPs, nodePort, l.server.attachment.Addresses)
	readable := l.startPlaintextCounter()
	for _, addr := range l.server.apiNode.InterfaceIPs {
		for _, network := range []string{"tcp", "udp"} {
			l.requireEcho(l.dial(l.client.testNetns, network, 0, netip.AddrPortFrom(addr, nodePort)), plaintextMarker)
		}
	}
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}
