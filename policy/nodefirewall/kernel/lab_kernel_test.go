//go:build kernel

package kernel

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
)

// The addresses of the lab, IPv4 first.
var (
	nodeIPs         = kithtest.Addrs("192.0.2.1", "2001:db8::1")
	loadBalancerIPs = kithtest.Addrs("198.51.100.1", "2001:db8:1::1") // routed to the node, which translates them to the first pod
	redirectedIPs   = kithtest.Addrs("198.51.100.2", "2001:db8:1::2") // translated to the node itself
	podIPs          = [][]netip.Addr{kithtest.Addrs("10.244.1.10", "fd00:1::10"), kithtest.Addrs("10.244.1.11", "fd00:1::11")}
	vmIPs           = kithtest.Addrs("203.0.113.5", "2001:db8:2::5") // routed by the node without NAT
)

const (
	backendPort = 8080
	protocolGRE = 47
)

// lab is a node with two pods, a VM, and an outside host that has all addresses of firewalltest.Clients.
type lab struct {
	testing.TB
	table    *Table
	node     netns.NsHandle
	owners   map[netip.Addr]netns.NsHandle
	nextPort uint16
}

func (l *lab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func podVeth(i int) string { return fmt.Sprintf("kith-%010x", i) }

var hostMAC = net.HardwareAddr{2, 0, 0, 0, 0, 2}

func newLab(t testing.TB, options ...nft.Option) *lab {
	l := &lab{TB: t, node: kithtest.NewNamespace(t), owners: map[netip.Addr]netns.NsHandle{}, nextPort: 10000}
	l.table = NewTable(append(options, nft.Option{NamespaceFD: int(l.node)})...)
	l.table.readListeners = func() (all listeners, err error) {
		kithtest.InNamespace(t, l.node, func() { all, err = readListeners() })
		return all, err
	}
	t.Cleanup(func() { l.must(l.table.Close()) })
	kithtest.InNamespace(t, l.node, func() {
		for key, value := range map[string]string{"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "ipv6/conf/default/accept_dad": "0"} {
			l.must(os.WriteFile("/proc/sys/net/"+key, []byte(value), 0))
		}
	})
	l.addHost("eth0", firewalltest.Clients())
	l.addHost("virbr0", vmIPs)
	for i, ips := range podIPs {
		l.addHost(podVeth(i), ips)
	}
	l.addForeignChain(nftables.ChainTypeNAT, *nftables.ChainPriorityNATDest,
		dnatRule(loadBalancerIPs[0], podIPs[0][0]), dnatRule(loadBalancerIPs[1], podIPs[0][1]), dnatRule(redirectedIPs[0], nodeIPs[0]), dnatRule(redirectedIPs[1], nodeIPs[1]))
	return l
}

// keepUDPEntries keeps conntrack from forgetting an idle UDP flow after 30 seconds, which a slow guest can take for one
// step of a test. The reply of a forgotten flow is not translated, so it neither arrives nor is dropped.
func (l *lab) keepUDPEntries() {
	kithtest.InNamespace(l, l.node, func() {
		for _, key := range []string{"nf_conntrack_udp_timeout", "nf_conntrack_udp_timeout_stream"} {
			l.must(os.WriteFile("/proc/sys/net/netfilter/"+key, []byte("3600"), 0))
		}
	})
}

// addHost connects a new namespace to the node. Neighbors are not pinned, so IPv6 depends on neighbor discovery.
func (l *lab) addHost(nodeLink string, ips []netip.Addr) {
	host := kithtest.NewNamespace(l)
	kithtest.InNamespace(l, host, func() { l.must(os.WriteFile("/proc/sys/net/ipv6/conf/default/accept_dad", []byte("0"), 0)) })
	kithtest.InNamespace(l, l.node, func() {
		l.must(netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: nodeLink}, PeerName: "eth0", PeerHardwareAddr: hostMAC, PeerNamespace: netlink.NsFd(host)}))
	})
	configure := func(ns netns.NsHandle, name string, own, peers []netip.Addr) {
		kithtest.InNamespace(l, ns, func() {
			link, err := netlink.LinkByName(name)
			l.must(err)
			l.must(netlink.LinkSetUp(link))
			for _, ip := range own {
				l.owners[ip] = ns
				l.must(netlink.AddrAdd(link, &netlink.Addr{IPNet: netipx.AddrIPNet(ip), Flags: unix.IFA_F_NODAD}))
			}
			for _, ip := range peers {
				l.must(netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: netipx.AddrIPNet(ip), Scope: netlink.SCOPE_LINK}))
				if ns == host {
					l.must(netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: ip.AsSlice()}))
				}
			}
		})
	}
	configure(l.node, nodeLink, nodeIPs, ips)
	configure(host, "eth0", ips, nodeIPs)
}

func dnatRule(from, to netip.Addr) []expr.Any {
	family, offset := uint32(unix.NFPROTO_IPV4), uint32(16)
	if from.Is6() {
		family, offset = unix.NFPROTO_IPV6, 24
	}
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(from.BitLen() / 8)}, &expr.Cmp{Register: 1, Data: from.AsSlice()},
		&expr.Immediate{Register: 1, Data: to.AsSlice()}, &expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, backendPort)},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: family, RegAddrMin: 1, RegProtoMin: 2, Specified: true},
	}
}

func (l *lab) addForeignChain(kind nftables.ChainType, priority nftables.ChainPriority, rules ...[]expr.Any) {
	conn, err := nftables.New(nftables.WithNetNSFd(int(l.node)))
	l.must(err)
	table := conn.AddTable(&nftables.Table{Name: "foreign", Family: nftables.TableFamilyINet})
	chain := conn.AddChain(&nftables.Chain{Name: "early_" + string(kind), Table: table, Type: kind, Hooknum: nftables.ChainHookPrerouting, Priority: &priority})
	for _, exprs := range rules {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
	}
	l.must(conn.Flush())
}

// write applies a table, and checks that the kernel returns it unchanged.
func (l *lab) write(in nodefirewall.Input) {
	l.Helper()
	in.Logging = nodefirewall.Logging{Enabled: true}
	want := nodefirewall.Compile(in)
	_, err := l.table.Sync(l.Context(), want)
	l.must(err)
	have, err := l.table.Read(l.Context())
	if tx := ruleset.Diff(have, want); err != nil || !tx.Empty() {
		l.Fatalf("the kernel's table differs from the one written (%v): %+v", err, tx)
	}
}

func (l *lab) enforce(objects ...nodefirewall.NodeFirewall) {
	l.Helper()
	l.write(nodefirewall.Input{Firewalls: objects, Network: firewalltest.Network(), Now: time.Now()})
}

func (l *lab) extendReopenTimer(d time.Duration) {
	l.Helper()
	_, err := l.table.ExtendReopenTimer(l.Context(), time.Now().Add(d))
	l.must(err)
}

// dial describes a connection from client to the address of its family in to.
func dial(client netip.Addr, to []netip.Addr, protocol identity.Protocol, port uint16) nodefirewall.Connection {
	family := client.BitLen() / 128
	c := nodefirewall.Connection{Client: client, Protocol: protocol, Dialed: netip.AddrPortFrom(to[family], port)}
	switch c.Server = c.Dialed; to[0] {
	case loadBalancerIPs[0]:
		c.Server = netip.AddrPortFrom(podIPs[0][family], backendPort)
	case redirectedIPs[0]:
		c.Server = netip.AddrPortFrom(nodeIPs[family], backendPort)
	}
	return c
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
	}
	return &unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()}
}

func (l *lab) bind(protocol identity.Protocol, at netip.AddrPort) (fd int) {
	l.Helper()
	kind := cmp.Or(map[identity.Protocol]int{identity.TCP: unix.SOCK_STREAM, identity.UDP: unix.SOCK_DGRAM}[protocol], unix.SOCK_RAW)
	var err error
	kithtest.InNamespace(l, l.owners[at.Addr()], func() {
		fd, err = unix.Socket([]int{unix.AF_INET, unix.AF_INET6}[at.Addr().BitLen()/128], kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(protocol))
	})
	l.must(err)
	if protocol == identity.TCP {
		l.must(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
	}
	l.must(errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}), unix.Bind(fd, sockaddr(at))))
	return fd
}

// socketPair has both ends of a connection. For TCP, server is the listener.
type socketPair struct{ client, server int }

func (p socketPair) close() { unix.Close(p.client); unix.Close(p.server) }

// open creates the sockets of c, with a new source port. For TCP, it sends the SYN.
func (l *lab) open(c nodefirewall.Connection) socketPair {
	l.Helper()
	l.nextPort++
	from := netip.AddrPortFrom(c.Client, l.nextPort)
	p := socketPair{l.bind(c.Protocol, from), l.bind(c.Protocol, c.Server)}
	if c.Protocol == identity.TCP {
		l.must(unix.Listen(p.server, 1))
	} else {
		l.must(unix.Connect(p.server, sockaddr(from)))
	}
	if err := unix.Connect(p.client, sockaddr(c.Dialed)); err != unix.EINPROGRESS {
		l.must(err)
	}
	return p
}

func (l *lab) dropped() (total uint64) {
	counts, err := l.table.Counts()
	l.must(err)
	for d, n := range counts {
		if !d.Audit {
			total += n
		}
	}
	return total
}

// arrives calls send, and waits until the socket that it returns is readable, or until the firewall has counted a drop.
// No verdict therefore depends on a timeout.
func (l *lab) arrives(send func() (receiver int)) bool {
	l.Helper()
	before := l.dropped()
	receiver := []unix.PollFd{{Fd: int32(send()), Events: unix.POLLIN}}
	for end := time.Now().Add(time.Minute); time.Now().Before(end); {
		if n, _ := unix.Poll(receiver, 1); n > 0 {
			unix.Read(int(receiver[0].Fd), make([]byte, 128))
			return true
		}
		if l.dropped() > before {
			return false
		}
	}
	l.Fatal("the packet neither arrived nor was dropped by the firewall")
	return false
}

func (l *lab) delivers(from, to int) bool {
	l.Helper()
	return l.arrives(func() int { unix.Write(from, make([]byte, 16)); return to })
}

// connects reports whether a new connection carries a packet to the server, and one back.
func (l *lab) connects(c nodefirewall.Connection) bool {
	l.Helper()
	var p socketPair
	defer func() { p.close() }()
	if c.Protocol == identity.TCP {
		return l.arrives(func() int { p = l.open(c); return p.server })
	}
	p = l.open(c)
	if !l.delivers(p.client, p.server) {
		return false
	}
	if !l.delivers(p.server, p.client) {
		l.Fatalf("%+v: the request arrived, but the reply was dropped", c)
	}
	return true
}

func (l *lab) expect(c nodefirewall.Connection, want bool) {
	l.Helper()
	if got := l.connects(c); got != want {
		l.Errorf("%+v: got connected %t, want %t", c, got, want)
	}
}
