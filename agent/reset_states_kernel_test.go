//go:build kernel

package agent

import (
	"net"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/reset"
)

// entryOf returns a node's conntrack entry for a socket, or zero values.
func (l resetLab) entryOf(n *resetNode, end *net.TCPConn) (entry conntrack.Connection, name conntrack.EntryKey) {
	mustDo(l, "find the entry", n.do(func() (err error) {
		entry, name, err = kernel.Table{}.FindTCP(netip.MustParseAddrPort(end.LocalAddr().String()), netip.MustParseAddrPort(end.RemoteAddr().String()))
		return err
	}))
	return entry, name
}

// A packet from the old path and the pod's ACK make conntrack pick up the connection whose entry was just deleted. The
// far pod stands in for a server that is reached without masquerading.
func TestDownloadIsResetWhenItsGatewayChanges(t *testing.T) {
	l := newResetLab(t)
	client, server := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[0], 0)
	// The pod's packets no longer reach the server.
	l.addForeignChain(l.far.tunnelNode, nftables.ChainTypeFilter, -400,
		&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4, DestRegister: 1},
		&expr.Cmp{Register: 1, Data: l.near.attachment.Addresses[0].AsSlice()}, &expr.Verdict{Kind: expr.VerdictDrop})
	entry, name := l.entryOf(l.near, client)
	mustDo(t, "delete the entry", l.near.do(func() error { _, err := (kernel.Table{}).Delete([]conntrack.EntryKey{name}); return err }))
	l.requireWorking(server, client)
	l.near.sender.Reset(reset.GatewayChanged, []reset.End{reset.ClientEnd(entry)})
	l.requireReset(client)
}

// Some clouds give a node its load balancer's IP as a local route, which no interface lists. The node's own connections
// to that load balancer have the IP as their source, and the rules allow them.
func TestConnectionFromLocalRouteIsNotReset(t *testing.T) {
	l := newResetLab(t)
	balancer, pod := netip.MustParsePrefix("203.0.113.7/32"), l.near.attachment.Addresses[0]
	listener := l.listenTCP(l.near.pod, netip.AddrPortFrom(pod, 0))
	l.allowOnly(l.near, echoPort)
	var client *net.TCPConn
	mustDo(t, "connect", l.near.do(func() error {
		err := netlink.RouteAdd(&netlink.Route{LinkIndex: 1, Dst: ipNet(balancer), Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST})
		if err == nil {
			client, err = net.DialTCP("tcp", &net.TCPAddr{IP: balancer.Addr().AsSlice()}, listener.Addr().(*net.TCPAddr))
		}
		return err
	}))
	defer client.Close()
	server, err := listener.AcceptTCP()
	mustDo(t, "accept", err)
	defer server.Close()
	l.requireWorking(client, server)
	l.requireWorking(server, client)

	deniedClient, deniedServer := l.connect(l.far.pod, l.near.pod, pod, echoPort)
	l.allowOnly(l.near, echoPort+1)
	l.requireReset(deniedClient, deniedServer)
	l.requireWorking(client, server)
}
