//go:build kernel

package datapathtest

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// lab is a test network made of network namespaces:
//   - router is the node under test.
//   - pods are its local pods, connected by veth pairs.
//   - mesh stands in for another node and its pods, and is connected through kith0.
//   - outside is an external host on the underlay.
type lab struct {
	testing.TB
	table                 *nft.Table
	hasLearnedIPs         bool
	fastPathOff           bool                  // keep the fast path off, so that policies evaluate every packet
	unusedGenerations     []fastpath.Generation // fast path generation numbers that no conntrack mark contains yet
	router, mesh, outside *labHost
	pods                  []*labHost // local pods
	remotePods            []endpoint // pods of the other node, all in the mesh namespace
}

// labHost is a network namespace of the lab, and its veth pair to the router.
type labHost struct {
	ns         netns.NsHandle
	handle     *netlink.Handle
	linkName   string // name of this namespace's end of the veth pair
	routerVeth string // name of the router's end of the veth pair
	mac        net.HardwareAddr
	endpoint
}

// endpoint is the source or destination of a connection: a pod, a node or an external host.
type endpoint struct {
	name      string
	ns        netns.NsHandle
	addresses []netip.Addr
}

const (
	podCount, remotePodCount = 4, 3
	underlayLink             = "out0"
	gateway4, gateway6       = "169.254.1.1", "fe80::1"
)

var (
	localPodCIDRs  = []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("fd00:1::/64")}
	remotePodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24"), netip.MustParsePrefix("fd00:2::/64")}
	localMeshIPs   = parseAddrs("10.244.1.1", "fd00:1::1")
	remoteMeshIPs  = parseAddrs("10.244.2.1", "fd00:2::1")
	localNodeIPs   = parseAddrs("192.0.2.1", "2001:db8::1")
	remoteNodeIPs  = parseAddrs("192.0.2.2", "2001:db8::2")
	externalIPs    = parseAddrs("192.0.2.9", "2001:db8::9", "192.0.2.130", "2001:db8:0:1::9")
)

func parseAddrs(s ...string) []netip.Addr {
	var out []netip.Addr
	for _, a := range s {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

// newLab builds the test network, and opens the router's nftables table with opts. It writes no rules.
func newLab(t testing.TB, opts ...nft.Option) *lab {
	t.Helper()
	l := &lab{TB: t, router: newLabHost(t, "router"), mesh: newLabHost(t, "mesh"), outside: newLabHost(t, "outside")}
	l.router.addresses = append(append([]netip.Addr{}, localMeshIPs...), localNodeIPs...)
	l.table = openTable(t, l.router.ns, opts...)
	l.enableForwarding()
	l.connectOutside()
	l.connectMesh()
	for i := range podCount {
		l.addPod(i)
	}
	l.awaitNetworkReady()
	return l
}

// awaitNetworkReady waits until every link is up and every address is local. The kernel does both asynchronously, and
// most tests send a packet only once.
func (l *lab) awaitNetworkReady() {
	l.Helper()
	for _, p := range append([]*labHost{l.mesh, l.outside}, l.pods...) {
		l.waitUntil(p.linkName+" of "+p.name+" is up", func() bool {
			return l.linkByName(p, p.linkName).Attrs().OperState == netlink.OperUp && l.linkByName(l.router, p.routerVeth).Attrs().OperState == netlink.OperUp
		})
	}
	for _, e := range l.endpoints() {
		for _, a := range e.addresses {
			l.waitUntil(e.name+" has "+a.String(), func() bool {
				routes, err := l.hostOf(e).handle.RouteGet(a.AsSlice())
				return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			})
		}
	}
}

func (l *lab) waitUntil(what string, condition func() bool) {
	l.Helper()
	for end := time.Now().Add(12 * longTimeout); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			l.Fatalf("timed out after %s waiting until %s", 12*longTimeout, what)
		}
	}
}

func newLabHost(t testing.TB, name string) *labHost {
	t.Helper()
	ns := kithtest.NewNamespace(t)
	h, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE, unix.NETLINK_NETFILTER)
	must(t, "open netlink", err)
	t.Cleanup(h.Close)
	p := &labHost{ns: ns, handle: h, endpoint: endpoint{name: name, ns: ns}}
	lo, err := h.LinkByName("lo")
	must(t, "find lo", err)
	must(t, "set lo up", h.LinkSetUp(lo))
	return p
}

func must(t testing.TB, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func (l *lab) setSysctls(p *labHost, value string, keys ...string) {
	l.Helper()
	kithtest.InNamespace(l, p.ns, func() {
		for _, k := range keys {
			must(l, "set "+k, os.WriteFile("/proc/sys/net/"+k, []byte(value), 0o644))
		}
	})
}

func (l *lab) enableForwarding() {
	l.setSysctls(l.router, "1", "ipv4/ip_forward", "ipv6/conf/all/forwarding")
	// The request makes the kernel load the conntrack module, without which the timeouts' sysctls do not exist.
	must(l, "flush connections", l.router.handle.ConntrackTableFlush(netlink.ConntrackTable))
	// On a slow machine, an idle UDP connection would expire during a test, and its next reply would open a new one.
	l.setSysctls(l.router, "3600", "netfilter/nf_conntrack_udp_timeout", "netfilter/nf_conntrack_udp_timeout_stream")
	for _, p := range []*labHost{l.router, l.outside, l.mesh} {
		l.setSysctls(p, "0", "ipv4/conf/all/rp_filter", "ipv4/conf/default/rp_filter", "ipv6/conf/default/accept_dad", "ipv4/icmp_ratelimit")
	}
}

// connectToRouter joins a host to the router with a veth pair.
func (l *lab) connectToRouter(p *labHost, routerEnd, hostEnd string, n byte) {
	l.Helper()
	p.linkName = hostEnd
	p.routerVeth = routerEnd
	p.mac = net.HardwareAddr{2, 0, 0, 0, 1, n}
	must(l, "add "+routerEnd, l.router.handle.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: routerEnd, HardwareAddr: routerMAC(n)}, PeerName: hostEnd,
		PeerHardwareAddr: p.mac, PeerNamespace: netlink.NsFd(p.ns),
	}))
	for _, e := range []struct {
		host *labHost
		link string
	}{{l.router, routerEnd}, {p, hostEnd}} {
		must(l, "set up "+e.link, e.host.handle.LinkSetUp(l.linkByName(e.host, e.link)))
	}
}

func routerMAC(n byte) net.HardwareAddr { return net.HardwareAddr{2, 0, 0, 0, 0, n} }

func (l *lab) linkByName(p *labHost, name string) netlink.Link {
	l.Helper()
	link, err := p.handle.LinkByName(name)
	must(l, "find "+name, err)
	return link
}

func (l *lab) addAddress(p *labHost, link string, a netip.Prefix) {
	l.Helper()
	must(l, "add "+a.String(), p.handle.AddrAdd(l.linkByName(p, link), &netlink.Addr{IPNet: netipx.PrefixIPNet(a), Flags: unix.IFA_F_NODAD}))
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// addRoute routes a prefix out of a link, through the gateway via unless that is the zero Addr.
func (l *lab) addRoute(p *labHost, link string, to netip.Prefix, via netip.Addr) {
	l.Helper()
	r := &netlink.Route{LinkIndex: l.linkByName(p, link).Attrs().Index, Dst: netipx.PrefixIPNet(to), Scope: netlink.SCOPE_LINK}
	if via.IsValid() {
		r.Gw = via.AsSlice()
		r.Flags = int(netlink.FLAG_ONLINK)
		r.Scope = netlink.SCOPE_UNIVERSE
	}
	must(l, fmt.Sprintf("route %s by %s", to, link), p.handle.RouteReplace(r))
}

func (l *lab) addNeighbor(p *labHost, link string, a netip.Addr, mac net.HardwareAddr) {
	l.Helper()
	must(l, "add neighbour "+a.String(), p.handle.NeighSet(&netlink.Neigh{
		LinkIndex: l.linkByName(p, link).Attrs().Index, State: netlink.NUD_PERMANENT, IP: a.AsSlice(), HardwareAddr: mac,
	}))
}

func (l *lab) connectOutside() {
	l.connectToRouter(l.outside, underlayLink, "eth0", 200)
	l.outside.addresses = externalIPs
	l.addAddress(l.router, underlayLink, netip.PrefixFrom(localNodeIPs[0], 24))
	l.addAddress(l.router, underlayLink, netip.PrefixFrom(localNodeIPs[1], 64))
	for i, a := range externalIPs {
		l.addAddress(l.outside, "eth0", netip.PrefixFrom(a, []int{24, 64, 24, 64}[i]))
		l.addRoute(l.router, underlayLink, hostPrefix(a), netip.Addr{})
	}
	for i, p := range localPodCIDRs {
		l.addRoute(l.outside, "eth0", p, localNodeIPs[i])
	}
}

func (l *lab) connectMesh() {
	l.connectToRouter(l.mesh, compile.Devices[0], "eth0", 201)
	l.setLaneGroup(overlay.LaneGroup)
	for f := range 2 {
		l.addAddress(l.router, compile.Devices[0], hostPrefix(localMeshIPs[f]))
		l.addAddress(l.mesh, "eth0", hostPrefix(remoteMeshIPs[f]))
		l.addRoute(l.router, compile.Devices[0], remotePodCIDRs[f], netip.Addr{})
		l.addNeighbor(l.router, compile.Devices[0], remoteMeshIPs[f], l.mesh.mac)
		l.addNeighbor(l.mesh, "eth0", localMeshIPs[f], routerMAC(201))
		l.addRoute(l.mesh, "eth0", localPodCIDRs[f], localMeshIPs[f])
	}
	l.mesh.addresses = remoteMeshIPs
	for i := range remotePodCount {
		r := endpoint{name: fmt.Sprintf("remote%d", i), ns: l.mesh.ns, addresses: parseAddrs(fmt.Sprintf("10.244.2.%d", 10+i), fmt.Sprintf("fd00:2::%d", 10+i))}
		for _, a := range r.addresses {
			l.addAddress(l.mesh, "eth0", hostPrefix(a))
			l.addNeighbor(l.router, compile.Devices[0], a, l.mesh.mac)
		}
		l.remotePods = append(l.remotePods, r)
	}
}

func (l *lab) setLaneGroup(group int) {
	l.Helper()
	must(l, "set the lane's group", l.router.handle.LinkSetGroup(l.linkByName(l.router, compile.Devices[0]), group))
}

// addPod creates local pod i, with its namespace, veth pair, addresses and routes.
func (l *lab) addPod(i int) {
	p := newLabHost(l, fmt.Sprintf("pod%d", i))
	l.setSysctls(p, "0", "ipv6/conf/default/accept_dad")
	l.connectToRouter(p, fmt.Sprintf("kith-%010x", i), "eth0", byte(i))
	p.addresses = parseAddrs(fmt.Sprintf("10.244.1.%d", 10+i), fmt.Sprintf("fd00:1::%d", 10+i))
	for f, gw := range parseAddrs(gateway4, gateway6) {
		l.addAddress(p, "eth0", hostPrefix(p.addresses[f]))
		l.addRoute(l.router, p.routerVeth, hostPrefix(p.addresses[f]), netip.Addr{})
		l.addNeighbor(l.router, p.routerVeth, p.addresses[f], p.mac)
		l.addNeighbor(p, "eth0", gw, routerMAC(byte(i)))
		l.addRoute(p, "eth0", []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}[f], gw)
	}
	l.pods = append(l.pods, p)
}

// endpoints returns the router, the other node and the external host, followed by the local and remote pods.
func (l *lab) endpoints() []endpoint {
	out := []endpoint{l.router.endpoint, l.mesh.endpoint, l.outside.endpoint}
	for _, p := range l.pods {
		out = append(out, p.endpoint)
	}
	return append(out, l.remotePods...)
}

// isLocalPodIP reports whether a belongs to a pod of this node.
func (l *lab) isLocalPodIP(a netip.Addr) bool {
	for _, p := range l.pods {
		for _, have := range p.addresses {
			if have == a {
				return true
			}
		}
	}
	return false
}

func (l *lab) network() compile.Network {
	return compile.Network{Node: "own", CanReset: true, LogDenials: true, Ports: compile.Ports{Gossip: 7946, WireGuard: 51820, Probe: 7947, Announce: 7948}, Nodes: []policy.Node{
		{Name: "own", Labels: map[string]string{"node": "own"}, PodCIDRs: localPodCIDRs, Addresses: localNodeIPs, MeshIPs: localMeshIPs},
		{Name: "remote", Labels: map[string]string{"node": "remote"}, PodCIDRs: remotePodCIDRs, Addresses: remoteNodeIPs, MeshIPs: remoteMeshIPs},
	}}
}

// attachments returns the attachments of all local pods.
func (l *lab) attachments() []compile.Attachment {
	var out []compile.Attachment
	for _, p := range l.pods {
		out = append(out, compile.Attachment{
			Pod: identity.PodKey{Namespace: namespaceOf(p.name), Name: p.name}, Interface: p.routerVeth,
			MAC: ruleset.MAC(p.mac), Addresses: p.addresses,
		})
	}
	return out
}

// namespaceOf returns the Kubernetes namespace of a lab pod: "even" or "odd", by its number.
func namespaceOf(pod string) string {
	if strings.HasSuffix(pod, "0") || strings.HasSuffix(pod, "2") {
		return "even"
	}
	return "odd"
}

// cluster returns the lab's nodes, namespaces and pods, without policies. Each pod has the label app=<name>.
func (l *lab) cluster() policy.Cluster {
	c := policy.Cluster{Nodes: l.network().Nodes}
	for _, n := range []string{"even", "odd"} {
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: n, Labels: map[string]string{"team": n}})
	}
	for _, e := range l.endpoints()[3:] {
		c.Pods = append(c.Pods, identity.Pod{
			Namespace: namespaceOf(e.name), Name: e.name, UID: e.name, Labels: map[string]string{"app": e.name}, Addresses: e.addresses,
		})
	}
	return c
}

// enforce compiles a cluster's policies and writes them to the kernel, as the agent does.
func (l *lab) enforce(c policy.Cluster, attachments []compile.Attachment) {
	l.Helper()
	in := compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: attachments, Network: l.network()}
	in.Network.APIServer = c.APIServer
	if l.hasLearnedIPs {
		// apply a ruleset without policies first, to delete the IPs learned from the previous DNS answers
		nfttest.Reconcile(l, l.table, compiletest.Compile(in))
	}
	in.Policies = c.Policies
	compiler := compiletest.CompilerOf(in)
	nfttest.Reconcile(l, l.table, compiler.Ruleset())
	l.hasLearnedIPs = len(c.DNSAnswers) > 0
	l.resumeFastPath()
	must(l, "learn", l.table.SetWriter().AddWithTimeout(l.Context(), withLifetime(compiletest.AnswerElements(compiler, c.DNSAnswers), time.Hour)))
}
