//go:build kernel

package agent

import (
	"net"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// forwardToServerPod adds DNAT for the client node's own connections to the addresses, as kube-proxy does for a Service
// whose backend is the server's pod. The addresses are an IPv4 and an IPv6 address.
func (l nodeLab) forwardToServerPod(addresses []netip.Addr) {
	l.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(l.client.fd))
	mustDo(l, "open nftables", err)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "proxy"})
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: "output", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityNATDest,
	})
	for i, addr := range addresses {
		family := []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}[i]
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{family}},
			&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: []uint32{16, 24}[i], Len: uint32(addr.BitLen() / 8), DestRegister: 1},
			&expr.Cmp{Register: 1, Data: addr.AsSlice()},
			&expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2, DestRegister: 1},
			&expr.Cmp{Register: 1, Data: []byte{echoPort >> 8, echoPort & 0xff}},
			&expr.Immediate{Register: 1, Data: l.server.attachment.Addresses[i].AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1},
		}})
	}
	mustDo(l, "add DNAT rules", conn.Flush())
}

// sourceSeenByServer connects from the client node, and returns the source IP that the server saw.
func (l nodeLab) sourceSeenByServer(network string, from netip.AddrPort, to netip.Addr) netip.Addr {
	l.Helper()
	dialer := net.Dialer{Timeout: tunnelTimeout, LocalAddr: net.TCPAddrFromAddrPort(from)}
	if network == "udp" {
		dialer.LocalAddr = net.UDPAddrFromAddrPort(from)
	}
	var conn net.Conn
	mustDo(l, "connect", l.client.do(func() (err error) {
		conn, err = dialer.Dial(network, netip.AddrPortFrom(to, echoPort).String())
		return err
	}))
	l.Cleanup(func() { conn.Close() })
	return l.requireEcho(conn, plaintextMarker).Addr()
}

func TestNodeKeepsItsIPThroughOwnNodePortOnlyIfRepliesAreTunneled(t *testing.T) {
	l := newNodeLab(t)
	nodeIPs, meshIPs := l.client.apiNode.InterfaceIPs, overlay.MeshAddresses(l.client.apiNode.PodCIDRs)
	secondIPs, clusterIPs := kithtest.Addrs("172.31.0.98", "fd00:31::98"), kithtest.Addrs("172.31.0.99", "fd00:31::99")
	l.client.apiNode.InterfaceIPs = append(nodeIPs[:2:2], secondIPs...)
	l.client.apiNode.Addresses = l.client.apiNode.InterfaceIPs
	l.enableEncryption(l.server)
	l.enableEncryption(l.client)
	l.addAddresses(l.client, "lo", secondIPs)
	l.forwardToServerPod(nodeIPs)
	l.forwardToServerPod(clusterIPs)
	podIPs := l.server.attachment.Addresses
	for _, addr := range podIPs {
		l.startEchoServer(l.server.pod, netip.AddrPortFrom(addr, echoPort))
	}
	readable := l.startPlaintextCounter()
	check := func(name string, from []netip.Addr, port uint16, to, want []netip.Addr) {
		for i := range want {
			for _, network := range []string{"tcp", "udp"} {
				if got := l.sourceSeenByServer(network, netip.AddrPortFrom(from[i], port), to[i]); got != want[i] {
					t.Errorf("%s over %s: got the source %s, want %s", name, network, got, want[i])
				}
			}
		}
	}
	check("own NodePort", nodeIPs, 0, nodeIPs, nodeIPs)
	check("own NodePort from the gossip port, which is exempt", nodeIPs, 7950, nodeIPs, meshIPs)
	check("own NodePort from a second IP, which policies would distinguish", secondIPs, 0, nodeIPs, meshIPs)
	check("ClusterIP", nodeIPs, 0, clusterIPs, meshIPs)
	check("pod IP", nodeIPs, 0, podIPs, meshIPs)
	for i, addr := range nodeIPs {
		if got := l.sourceSeenByServer("tcp", netip.AddrPortFrom(addr, exemptPort), addr); got != meshIPs[i] {
			t.Errorf("own NodePort from port %d: got the source %s, want %s", exemptPort, got, meshIPs[i])
		}
	}

	l.server.apiNode.NodeTraffic = ""
	l.enableEncryption(l.server)
	l.enableEncryption(l.client)
	check("own NodePort, if the pod's node does not advertise encryptNodes", nodeIPs, 0, nodeIPs, meshIPs)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}
