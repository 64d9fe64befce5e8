//go:build kernel

package wireguard_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// egressNetwork has a selected pod on a source node, a gateway, and a server behind a router on the underlay. The
// source node has no route to the server, and filters reverse paths strictly. The router is not a destination.
type egressNetwork struct {
	*testNetwork
	source, gateway     *testNode
	pod, router, server *testNode // only their namespaces are set
	podIPs              []netip.Addr
	tables              map[*testNode]*nft.Table

	mu      sync.Mutex
	sources map[netip.Addr]bool // the source IPs of all packets to the server's port
}

const (
	egressServerPort = 9000
	router4, router6 = "172.31.0.9", "fd00:31::9"
)

func serverIPs() []netip.Addr { return kithtest.Addrs("198.51.100.2", "2001:db8:5::2") }
func egressIPs() []netip.Addr { return kithtest.Addrs("172.31.0.100", "fd00:31::100") }

// configure runs a change in the node's namespace. The change is a Go function, because the test guest has no shell and
// no ip command.
func (n *testNode) configure(change func() error) {
	n.network.tb.Helper()
	var err error
	if n.do(func() { err = change() }); err != nil {
		n.network.tb.Fatal(err)
	}
}

func (n *testNode) writeSysctls(value string, names ...string) {
	n.network.tb.Helper()
	for _, name := range names {
		n.configure(func() error { return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0) })
	}
}

// bringUp sets an interface up, and adds addresses to it.
func (n *testNode) bringUp(device string, cidrs ...string) {
	n.network.tb.Helper()
	n.configure(func() error {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return err
		}
		err = netlink.LinkSetUp(link)
		for _, cidr := range kithtest.Prefixes(cidrs...) {
			err = errors.Join(err, netlink.AddrAdd(link, &netlink.Addr{IPNet: netipx.PrefixIPNet(cidr), Flags: unix.IFA_F_NODAD}))
		}
		return err
	})
}

// routeVia adds a route through an interface. An empty gateway and a zero mtu are omitted.
func (n *testNode) routeVia(device, cidr, gateway string, mtu int) {
	n.network.tb.Helper()
	n.configure(func() error {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return err
		}
		r := netlink.Route{LinkIndex: link.Attrs().Index, Dst: netipx.PrefixIPNet(netip.MustParsePrefix(cidr)), Gw: net.ParseIP(gateway), MTU: mtu, MTULock: mtu > 0}
		if r.Gw.To4() != nil {
			r.SetFlag(netlink.FLAG_ONLINK)
		}
		return netlink.RouteAdd(&r)
	})
}

func (n *testNode) routeByDefault(gateway4, gateway6 string) {
	n.network.tb.Helper()
	n.routeVia("eth0", "0.0.0.0/0", gateway4, 0)
	n.routeVia("eth0", "::/0", gateway6, 0)
}

func egressRule(family int) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family, rule.Table = family, overlay.EgressTable
	return rule
}

// connect joins two namespaces with a veth pair, whose end in peer is eth0.
func (n *testNode) connect(name string, peer *testNode, mtu int) {
	n.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU = name, mtu
		veth := &netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerMTU: uint32(mtu), PeerHardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1}, PeerNamespace: netlink.NsFd(peer.netnsFD)}
		if err := netlink.LinkAdd(veth); err != nil {
			n.network.tb.Errorf("make veth: %v", err)
		}
	})
}

func newEgressNetwork(tb testing.TB) *egressNetwork {
	l := &egressNetwork{testNetwork: newTestNetwork(tb, 1500), sources: map[netip.Addr]bool{}, tables: map[*testNode]*nft.Table{}}
	l.source, l.gateway = l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	for _, n := range []**testNode{&l.pod, &l.router, &l.server} {
		*n = &testNode{netnsThread: newNetnsThread(tb), network: l.testNetwork}
		(*n).writeSysctls("0", "ipv6/conf/default/accept_dad")
	}
	l.router.object.InternalIPs = []netip.Addr{underlayAddr(overlay.IPv4, 9)}
	l.connectToBridge(l.router, 9)
	l.source.connect(compile.VethPrefix+"1", l.pod, 1420)
	l.router.connect("lan", l.server, 1500)
	for _, cidr := range l.source.object.PodCIDRs {
		l.podIPs = append(l.podIPs, podAddr(cidr).Next())
	}
	for _, n := range []*testNode{l.source, l.gateway, l.router} {
		n.writeSysctls("1", "ipv4/ip_forward", "ipv6/conf/all/forwarding")
	}
	l.source.writeSysctls("1", "ipv4/conf/all/rp_filter")
	l.source.bringUp("eth0", "fd00:31::1/64")
	l.source.bringUp(compile.VethPrefix+"1", "fe80::1/64")
	for _, ip := range l.podIPs {
		host := netip.PrefixFrom(ip, ip.BitLen()).String()
		l.pod.bringUp("eth0", host)
		l.source.routeVia(compile.VethPrefix+"1", host, "", 0)
	}
	l.pod.routeByDefault("10.244.1.1", "fe80::1")
	l.gateway.bringUp("eth0", "fd00:31::2/64", "172.31.0.100/32", "fd00:31::100/128")
	l.gateway.routeByDefault(router4, router6)
	l.router.bringUp("eth0", router6+"/64")
	l.router.bringUp("lan", "198.51.100.1/24", "2001:db8:5::1/64")
	l.server.bringUp("eth0", "198.51.100.2/24", "2001:db8:5::2/64")
	l.server.routeByDefault("198.51.100.1", "2001:db8:5::1")
	l.source.routing = &overlay.Routing{Egress: map[string][]netip.Prefix{l.gateway.object.Name: kithtest.Prefixes("198.51.100.2/32", "2001:db8:5::2/128")}}
	l.reconcile()
	return l
}

// rulesOf returns a node's ruleset, with the names of its WireGuard devices. Pods are not masqueraded.
func (l *egressNetwork) rulesOf(n *testNode) ruleset.Ruleset {
	objects := egress.Resolve([]egress.EgressGateway{egress.Parse(egress.Spec{
		Subject: egress.Subject{Namespaces: &metav1.LabelSelector{}}, Destinations: []string{"198.51.100.2/32", "2001:db8:5::2/128"},
		Nodes: []string{l.gateway.object.Name}, Addresses: []string{egressIPs()[0].String(), egressIPs()[1].String()},
	})})
	pod := identity.Pod{Namespace: "shop", Name: "billing", Addresses: l.podIPs}
	in := compiletest.Input{Pods: []identity.Pod{pod}, Namespaces: []identity.Namespace{{Name: "shop"}}, Network: compile.Network{
		Node: n.object.Name, NoMasquerade: kithtest.Prefixes("0.0.0.0/0", "::/0"),
		Egress: egress.Rules{
			Node: n.object.Name, Objects: objects, LocalIPs: egress.LocalAddresses(objects, n.object.Name, egressIPs()), Mark: overlay.EgressMark,
			RoutedPrefixes: egress.RoutedRanges(objects, nil), InternalCIDRs: egress.InternalRanges(kithtest.Prefixes("10.244.0.0/16", "fd00:244::/32")),
		},
	}}
	for _, node := range l.nodes {
		o := node.object
		in.Network.Nodes = append(in.Network.Nodes, policy.Node{Name: o.Name, PodCIDRs: o.PodCIDRs, Addresses: o.InternalIPs, MeshIPs: overlay.MeshAddresses(o.PodCIDRs)})
	}
	if n == l.source {
		in.Attachments = []compile.Attachment{{Pod: pod.Key(), Interface: compile.VethPrefix + "1", MAC: ruleset.MAC{2, 0, 0, 0, 0, 1}, Addresses: l.podIPs}}
	}
	rules := compiletest.Compile(in)
	for _, chain := range rules.Chains {
		for _, r := range chain.Rules {
			for i, e := range r.Exprs {
				if match, ok := e.(ruleset.Interface); ok && slices.Contains(compile.Devices[:], match.Name) {
					match.Name = n.devices[slices.Index(compile.Devices[:], match.Name)]
					r.Exprs[i] = match
				} else if ok && chain.Name == ruleset.GatewayChainPrefix+"origin" {
					match.Name = "kt*" // both devices
					r.Exprs[i] = match
				}
			}
		}
	}
	return rules
}

// writeTable makes the node's table equal to want, and checks that it reads back unchanged.
func (l *egressNetwork) writeTable(n *testNode, want ruleset.Ruleset) {
	l.tb.Helper()
	if l.tables[n] == nil {
		table, err := nft.Open(nft.Option{NamespaceFD: n.netnsFD})
		if err != nil {
			l.tb.Fatal(err)
		}
		l.tables[n] = table
		l.tb.Cleanup(func() { table.Close() })
	}
	have, err := l.tables[n].Read(l.tb.Context())
	if err == nil {
		err = l.tables[n].Apply(l.tb.Context(), ruleset.Diff(have, want))
	}
	if err == nil {
		have, err = l.tables[n].Read(l.tb.Context())
	}
	if rest := ruleset.Diff(have, want); err != nil || !rest.Empty() {
		l.tb.Fatalf("%s: %v, and the table lacks:\n%s", n.object.Name, err, rest)
	}
}

// snatRuleset returns a table that only translates the source of packets that leave through eth0.
func snatRuleset(nat ruleset.Expr) ruleset.Ruleset {
	return ruleset.Ruleset{Chains: map[string]*ruleset.Chain{"other_nat": {
		ChainSpec: ruleset.ChainSpec{Name: "other_nat", Hook: &ruleset.Hook{Type: "nat", Name: "postrouting", Priority: 100}},
		Rules:     []ruleset.Rule{{Exprs: []ruleset.Expr{ruleset.Interface{Field: ruleset.OutInterface, Name: "eth0"}, nat}}},
	}}}
}

// startEgressServer runs an echo server, and records the source of every TCP segment to its port.
func (l *egressNetwork) startEgressServer() {
	l.server.do(func() {
		listener, err := net.Listen("tcp", fmt.Sprint(":", egressServerPort))
		if err != nil {
			l.tb.Error(err)
			return
		}
		l.tb.Cleanup(func() { listener.Close() })
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				go func() { defer conn.Close(); io.Copy(conn, conn) }()
			}
		}()
		for _, network := range []string{"ip4:tcp", "ip6:tcp"} {
			raw, err := net.ListenIP(network, nil)
			if err != nil {
				l.tb.Error(err)
				return
			}
			l.tb.Cleanup(func() { raw.Close() })
			go l.recordSources(raw)
		}
	})
}

func (l *egressNetwork) recordSources(raw *net.IPConn) {
	segment := make([]byte, 1<<16)
	for n, from, err := raw.ReadFromIP(segment); err == nil; n, from, err = raw.ReadFromIP(segment) {
		if source, _ := netip.AddrFromSlice(from.IP); n >= 4 && binary.BigEndian.Uint16(segment[2:]) == egressServerPort {
			l.mu.Lock()
			l.sources[source.Unmap()] = true
			l.mu.Unlock()
		}
	}
}

func (l *egressNetwork) dialServer(ip netip.Addr, timeout time.Duration) (conn net.Conn, err error) {
	l.pod.do(func() { conn, err = net.DialTimeout("tcp", netip.AddrPortFrom(ip, egressServerPort).String(), timeout) })
	return conn, err
}

func (l *egressNetwork) mustDialServers() (all []net.Conn) {
	l.tb.Helper()
	for _, ip := range serverIPs() {
		conn, err := l.dialServer(ip, testTimeout)
		if err != nil {
			l.tb.Fatal(err)
		}
		l.tb.Cleanup(func() { conn.Close() })
		all = append(all, conn)
	}
	return all
}

//kith:guest
func TestEgressGatewayUsesOnlyItsAddresses(t *testing.T) {
	l := newEgressNetwork(t)
	l.startEgressServer()
	for _, n := range l.nodes {
		rules := l.rulesOf(n)
		maps.Copy(rules.Chains, snatRuleset(ruleset.Masquerade{}).Chains) // as another program's rule would
		l.writeTable(n, rules)
	}
	l.mustDialServers()

	// Path MTU discovery works beyond the gateway, and for its own uplink.
	l.router.routeVia("lan", "198.51.100.2/32", "", 1340)
	l.router.routeVia("lan", "2001:db8:5::2/128", "", 1340)
	for _, ip := range serverIPs() {
		transferTCP(t, l.pod, l.server, ip, 1<<18)
	}
	l.gateway.routeVia("eth0", "198.51.100.2/32", router4, 1290)
	l.gateway.routeVia("eth0", "2001:db8:5::2/128", router6, 1290)
	for _, ip := range serverIPs() {
		sendLargeDatagrams(t, l.pod, ip, 1290)
	}

	// A FIN without a conntrack entry gets no SNAT, on either node.
	l.source.routeByDefault(router4, router6)
	for _, n := range l.nodes {
		open := l.mustDialServers()
		n.do(func() { netlink.ConntrackTableFlush(netlink.ConntrackTable) })
		for _, conn := range open {
			conn.Close()
		}
	}

	// Without the routing rule, the packets follow the default route.
	l.source.configure(func() error {
		return errors.Join(netlink.RuleDel(egressRule(netlink.FAMILY_V4)), netlink.RuleDel(egressRule(netlink.FAMILY_V6)))
	})
	for _, ip := range serverIPs() {
		if _, err := l.dialServer(ip, time.Second); err == nil {
			t.Errorf("the pod reaches %s without the routing rule", ip)
		}
	}
	l.reconcile()
	l.mustDialServers()
	l.requireOnlyEgressIPsAtServer()
}

func (l *egressNetwork) requireOnlyEgressIPsAtServer() {
	l.tb.Helper()
	kithtest.Eventually(l.tb, "the server has recorded both IP families", func() bool { l.mu.Lock(); defer l.mu.Unlock(); return len(l.sources) >= 2 })
	l.mu.Lock()
	defer l.mu.Unlock()
	if got := slices.SortedFunc(maps.Keys(l.sources), netip.Addr.Compare); !slices.Equal(got, egressIPs()) {
		l.tb.Errorf("the server saw the sources %v, want %v", got, egressIPs())
	}
}

// sendLargeDatagrams sends until the sender has learned the path MTU. TCP cannot test this, because its MSS is clamped.
func sendLargeDatagrams(t *testing.T, from *testNode, to netip.Addr, wantMTU int) {
	t.Helper()
	kithtest.Eventually(t, fmt.Sprintf("the path MTU to %s is %d", to, wantMTU), func() (learned bool) {
		from.do(func() {
			if conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9))); err == nil {
				conn.Write(make([]byte, wantMTU-20))
				conn.Close()
			}
			routes, err := netlink.RouteGet(to.AsSlice())
			learned = err == nil && routes[0].MTU == wantMTU
		})
		return learned
	})
}

// TestEgressGatewayForwardsRepliesToRoutedClients has a host in nonMasqueradeCIDRs route a pod's IP through the
// gateway.
func TestEgressGatewayForwardsRepliesToRoutedClients(t *testing.T) {
	l := newEgressNetwork(t)
	for _, n := range l.nodes {
		l.writeTable(n, l.rulesOf(n))
	}
	l.router.routeVia("eth0", "10.244.0.0/16", "172.31.0.2", 0)
	l.router.routeVia("eth0", "fd00:244::/32", "fd00:31::2", 0)
	for _, ip := range l.podIPs {
		transferTCP(t, l.router, l.pod, ip, 1<<10)
	}
}

func TestEgressGatewayCanSendOnlyReplies(t *testing.T) {
	l := newEgressNetwork(t)
	l.gateway.bringUp("lo", "198.51.100.2/32", "2001:db8:5::2/128")
	l.source.routeByDefault(router4, router6)
	for i, pod := range l.podIPs {
		if !l.gateway.canDeliver(l.pod, pod, serverIPs()[i], testTimeout) {
			t.Fatalf("without nftables, a packet from %s does not arrive, so this test shows nothing", serverIPs()[i])
		}
	}
	l.writeTable(l.source, l.rulesOf(l.source))
	for i, pod := range l.podIPs {
		if !l.gateway.canDeliver(l.pod, pod, podAddr(l.gateway.object.PodCIDRs[i]), testTimeout) {
			t.Errorf("a packet from the gateway's own pod does not reach %s", pod)
		}
		if l.gateway.canDeliver(l.pod, pod, serverIPs()[i], time.Second) {
			t.Errorf("the gateway's unsolicited packet from %s reached the pod", serverIPs()[i])
		}
	}
}

// BenchmarkEgressGateway alternates TCP transfers through a gateway and through plain WireGuard with SNAT, and reports
// the median, lowest and highest ratio of their throughputs.
func BenchmarkEgressGateway(b *testing.B) {
	const size = 128 << 20
	kith, plain := newEgressNetwork(b), newEgressNetwork(b)
	for _, n := range kith.nodes {
		kith.writeTable(n, kith.rulesOf(n))
	}
	fromPod := egressRule(netlink.FAMILY_V4)
	fromPod.Src = netipx.AddrIPNet(plain.podIPs[0])
	plain.source.configure(func() error { return netlink.RuleAdd(fromPod) })
	plain.source.routeByDefault(router4, router6)
	plain.writeTable(plain.gateway, snatRuleset(ruleset.SourceNAT{To: egressIPs()[0]}))
	seconds := func(l *egressNetwork, size int) float64 {
		return transferTCP(b, l.pod, l.server, serverIPs()[0], size).Seconds()
	}
	seconds(kith, 1<<20) // complete the handshakes before measuring
	seconds(plain, 1<<20)
	var ratios []float64
	for b.Loop() {
		ratios = append(ratios, seconds(plain, size)/seconds(kith, size))
	}
	slices.Sort(ratios)
	b.ReportMetric(ratios[len(ratios)/2], "gateway/plain")
	b.ReportMetric(ratios[0], "min")
	b.ReportMetric(ratios[len(ratios)-1], "max")
}
