//go:build kernel

package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// generousTimeout is the timeout for events that are expected to happen. It is long enough for a heavily loaded
// machine.
const generousTimeout = 30 * time.Second

// podLab is a node in its own network namespace, with dual-stack pods that tests add and delete through the CNI
// operations.
type podLab struct {
	testing.TB
	node             *testNetns
	table            *nft.Table
	compiler         *compile.Compiler
	pods             map[string]*testNetns
	records          map[cni.Key]cni.Attachment
	conntrackCleaner cni.Conntrack
}

// hostAddrs returns the IPv4 and IPv6 addresses with the given host number in the node's pod CIDRs.
func hostAddrs(number byte) []netip.Addr {
	return []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, number}), netip.AddrFrom16([16]byte{0: 0xfd, 5: 1, 15: number})}
}

func newPodLab(t testing.TB) *podLab {
	t.Helper()
	s := &podLab{TB: t, node: newTestNetns(t), compiler: compile.NewCompiler(), pods: map[string]*testNetns{}, records: map[cni.Key]cni.Attachment{}}
	s.conntrackCleaner = limiter.New(slog.New(slog.DiscardHandler), kernel.New("/proc/sys"), conntrackLimitRules{}, nil)
	mustDo(t, "forward", s.node.do(veth.New("/proc/sys").EnableIPv4Forwarding))
	mustDo(t, "forward", s.node.do(veth.New("/proc/sys").EnableIPv6Forwarding))
	mustDo(t, "set lo up", s.node.do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		return netlink.LinkSetUp(lo)
	}))
	for _, a := range hostAddrs(1) {
		mustDo(t, "give the node "+a.String(), s.node.do(func() error {
			lo, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			return netlink.AddrAdd(lo, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, a.BitLen()))})
		}))
	}
	var err error
	s.table, err = nft.Open(nft.Option{NamespaceFD: s.node.fd})
	mustDo(t, "open table", err)
	t.Cleanup(func() { s.table.Close() })
	s.compiler.SetNetwork(s.network())
	s.compiler.PutNamespace(identity.Namespace{Name: "lab"})
	s.applyRuleset()
	return s
}

func (l *podLab) network() compile.Network {
	return compile.Network{Node: "own", Nodes: []policy.Node{{Name: "own", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:0:1::/64"), MeshIPs: hostAddrs(1)}}, NoMasquerade: kithtest.Prefixes("192.0.2.0/24", "2001:db8::/64")}
}

// addExternalHost connects a host on the underlay, which sees the pods' addresses without masquerading.
func (l *podLab) addExternalHost() *testNetns {
	l.Helper()
	p := newTestNetns(l.TB)
	mustDo(l.TB, "create the veth pair", l.node.do(func() error {
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "out0"}, PeerName: "out0", PeerNamespace: netlink.NsFd(p.fd)})
	}))
	node, own := kithtest.Prefixes("192.0.2.1/32", "2001:db8::1/128"), kithtest.Prefixes("192.0.2.9/32", "2001:db8::9/128")
	mustDo(l.TB, "connect the node", l.node.do(func() error { return configureExternalLink(node, own, nil) }))
	mustDo(l.TB, "connect the external host", p.do(func() error {
		return configureExternalLink(own, node, kithtest.Prefixes("10.244.1.0/24", "fd00:0:1::/64"))
	}))
	return p
}

// configureExternalLink assigns the local addresses to the interface out0. It adds routes to the peer's addresses, and
// through the peer to the prefixes in viaPeer.
func configureExternalLink(local, peer, viaPeer []netip.Prefix) error {
	link, err := netlink.LinkByName("out0")
	if err != nil {
		return err
	}
	errs := []error{netlink.LinkSetUp(link)}
	at := link.Attrs().Index
	for i := range local {
		errs = append(errs,
			netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(local[i]), Flags: unix.IFA_F_NODAD}),
			netlink.RouteReplace(&netlink.Route{LinkIndex: at, Dst: ipNet(peer[i]), Scope: netlink.SCOPE_LINK}))
		if viaPeer != nil {
			errs = append(errs, netlink.RouteReplace(&netlink.Route{LinkIndex: at, Dst: ipNet(viaPeer[i]), Gw: peer[i].Addr().AsSlice(), Flags: int(netlink.FLAG_ONLINK)}))
		}
	}
	return errors.Join(errs...)
}

// TestInboundRateLimitAppliesOnlyToExternalClients checks that a limit on a server pod's new connections applies to
// connections from outside the cluster, and not to connections that pods open.
func TestInboundRateLimitAppliesOnlyToExternalClients(t *testing.T) {
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) {
			const tries = 200
			s := newPodLab(t)
			client, outside := s.addPod("client", 3), s.addExternalHost()
			to := netip.AddrPortFrom(hostAddrs(4)[family], 5000)
			received := s.startEchoServer(s.addPod("server", 4), to)
			from := netip.MustParseAddr([]string{"192.0.2.9", "2001:db8::9"}[family])
			if !getsReply(s.listenUDP(outside, netip.AddrPortFrom(from, 9999)), to, generousTimeout) {
				t.Fatal("the external host cannot reach the pod")
			}
			s.compiler.SetRateLimits([]compile.RateLimit{{Address: to.Addr(), Side: compile.ServerSide, PerSecond: 2}})
			s.applyRuleset()
			start, before := time.Now(), received.Load()
			mustDo(t, "open", outside.do(func() error {
				for n := range tries {
					if err := sendDatagram(netip.AddrPortFrom(from, uint16(10000+n)), to); err != nil {
						return err
					}
				}
				return nil
			}))
			for n := range 20 {
				if !getsReply(s.listenUDP(client, netip.AddrPortFrom(hostAddrs(3)[family], uint16(20000+n))), to, generousTimeout) {
					t.Fatalf("a pod's connection %d failed", n)
				}
			}
			if got, limit := received.Load()-before-20, int64(2+2*time.Since(start).Seconds()+1); got > limit && limit < tries {
				t.Errorf("got %d of %d external connections, want at most %d", got, tries, limit)
			}
		})
	}
}

// applyRuleset writes the compiler's current ruleset to the kernel.
func (l *podLab) applyRuleset() {
	l.Helper()
	have, err := l.table.Read(l.Context())
	mustDo(l.TB, "read table", err)
	mustDo(l.TB, "write table", l.table.Apply(l.Context(), ruleset.Diff(have, l.compiler.Ruleset())))
}

// fixedIPAM implements cni.IPAM and cni.Records. It always allocates hostAddrs(hostNumber), even if another pod
// has just released these IPs.
type fixedIPAM struct {
	*podLab
	hostNumber byte
}

func (i fixedIPAM) Allocate(a cni.Attachment) (cni.Attachment, error) {
	a.Addresses = hostAddrs(i.hostNumber)
	i.records[a.Key] = a
	return a, nil
}
func (i fixedIPAM) Release(k cni.Key) error              { delete(i.records, k); return nil }
func (i fixedIPAM) Available() error                     { return nil }
func (i fixedIPAM) Commit(cni.Key) error                 { return nil }
func (i fixedIPAM) List() []cni.Attachment               { return nil }
func (i fixedIPAM) Get(k cni.Key) (cni.Attachment, bool) { a, ok := i.records[k]; return a, ok }
func (l *podLab) Close(_ context.Context, a cni.Attachment) error {
	l.compiler.DeleteAttachment(a.HostInterface)
	l.applyRuleset()
	return nil
}
func (l *podLab) Check(context.Context, cni.Attachment) error { return nil }
func (l *podLab) Prepare(context.Context, cni.Pod) func(cni.Attachment) error {
	return l.addPodToRuleset
}
func (l *podLab) addPodToRuleset(a cni.Attachment) error {
	l.compiler.PutPod(identity.Pod{Namespace: "lab", Name: a.Pod.Name, UID: a.Pod.UID, Labels: map[string]string{"app": strings.TrimRight(a.Pod.Name, "0123456789")}})
	l.compiler.PutAttachment(enforce.ConvertAttachment(a))
	l.applyRuleset()
	return nil
}

func (l *podLab) cniRequest(name string) cni.Request {
	return cni.Request{
		Key: cni.Key{ContainerID: name, IfName: "eth0"}, Netns: l.pods[name].path,
		Pod: cni.Pod{Namespace: "lab", Name: name, UID: name}, Config: cni.NetConf{Name: "kith", CNIVersion: "1.1.0"},
	}
}

func (l *podLab) cniDeps(number byte) cni.Deps {
	h := fixedIPAM{l, number}
	return cni.Deps{
		EndsConnectionsFirst: func() bool { return true },
		IPAM:                 h, Records: h, Links: veth.New("/proc/sys"), Gate: l, Conntrack: l.conntrackCleaner,
		CheckReady: func(context.Context) error { return nil }, MTU: func() int { return 1420 },
	}
}

// addPod attaches a pod with the given host number, and returns its network namespace.
func (l *podLab) addPod(name string, number byte) *testNetns {
	l.Helper()
	l.pods[name] = newTestNetns(l.TB)
	mustDo(l.TB, "ADD "+name, l.node.do(func() error {
		_, err := cni.Add(l.Context(), l.cniDeps(number), l.cniRequest(name))
		return err
	}))
	return l.pods[name]
}

func (l *podLab) deletePod(name string) {
	l.Helper()
	mustDo(l.TB, "DEL "+name, l.node.do(func() error { return cni.Del(l.Context(), l.cniDeps(0), l.cniRequest(name).Key) }))
}

// listenUDP opens a UDP socket in a network namespace. It retries, because a new address may not be usable yet.
func (l *podLab) listenUDP(p *testNetns, at netip.AddrPort) *net.UDPConn {
	l.Helper()
	var conn *net.UDPConn
	for end := time.Now().Add(generousTimeout); ; time.Sleep(time.Millisecond) {
		err := p.do(func() (err error) {
			conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
			return err
		})
		if err == nil {
			l.Cleanup(func() { conn.Close() })
			return conn
		}
		if time.Now().After(end) {
			l.Fatalf("listen at %s: %v", at, err)
		}
	}
}

// startEchoServer echoes UDP datagrams, and returns a counter of the datagrams received.
func (l *podLab) startEchoServer(p *testNetns, at netip.AddrPort) *atomic.Int64 {
	conn, received := l.listenUDP(p, at), new(atomic.Int64)
	go func() {
		b := make([]byte, 100)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			received.Add(1)
			_, _ = conn.WriteToUDPAddrPort(b[:n], from)
		}
	}()
	return received
}

// getsReply sends a datagram, and reports whether a reply arrives within the timeout.
func getsReply(conn *net.UDPConn, to netip.AddrPort, timeout time.Duration) bool {
	if _, err := conn.WriteToUDPAddrPort([]byte("hello"), to); err != nil {
		return false
	}
	if err := conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return false
	}
	_, _, err := conn.ReadFromUDPAddrPort(make([]byte, 100))
	return err == nil
}

// noopConntrackCleaner leaves the conntrack entries of a deleted pod in place.
type noopConntrackCleaner struct{}

func (noopConntrackCleaner) DeleteConnections(context.Context, []netip.Addr) error { return nil }

// TestReusedPodIPInheritsNoConnections checks that a connection that an FQDN rule allowed ends with its pod. The next
// pod with the same IP and labels has not resolved the name, and must not continue the connection from the same port.
// As a control, the test first shows that the next pod does inherit the connection if conntrack entries are not
// deleted.
func TestReusedPodIPInheritsNoConnections(t *testing.T) {
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) {
			s := newPodLab(t)
			s.compiler.PutPolicy(allowOnlyDomainPolicy())
			server := netip.AddrPortFrom(hostAddrs(9)[family], 5000)
			s.startEchoServer(s.addPod("server", 9), server)
			// a pod that the policy selects keeps the FQDN rules and sets in the table while other clients come and go
			s.addPod("client0", 6)
			from := netip.AddrPortFrom(hostAddrs(5)[family], 4000)
			learned := []ruleset.ElementChange{compiletest.AnswerElement("*.example", from.Addr(), server.Addr())}
			connectThenDelete := func(pod string) {
				conn := s.listenUDP(s.addPod(pod, 5), from)
				mustDo(t, "learn", s.table.SetWriter().AddWithTimeout(t.Context(), map[ruleset.ElementChange]time.Duration{learned[0]: time.Hour}))
				for range 3 {
					if !getsReply(conn, server, generousTimeout) {
						t.Fatalf("%s cannot reach the resolved IP", pod)
					}
				}
				s.deletePod(pod)
				// remove the resolved IP, as fqdn.Tracker does when a pod is deleted
				mustDo(t, "forget", s.table.SetWriter().Delete(learned))
			}
			ends := s.conntrackCleaner
			s.conntrackCleaner = noopConntrackCleaner{}
			connectThenDelete("client1")
			if conn := s.listenUDP(s.addPod("client2", 5), from); !getsReply(conn, server, generousTimeout) {
				t.Fatal("control failed: the next pod inherits no connection even if conntrack entries are kept")
			}
			s.conntrackCleaner = ends
			s.deletePod("client2")
			connectThenDelete("client3")
			if conn := s.listenUDP(s.addPod("client4", 5), from); getsReply(conn, server, 300*time.Millisecond) {
				t.Error("the next pod inherited a connection that an FQDN rule had allowed")
			}
		})
	}
}

// allowOnlyDomainPolicy returns a policy that lets client pods reach the IPs that *.example resolves to, and nothing
// else.
func allowOnlyDomainPolicy() policy.Policy {
	client, err := labels.Parse("app=client")
	if err != nil {
		panic(err)
	}
	all := func(cidr string) policy.Peer {
		return policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}}
	}
	return policy.Policy{
		Tier: policy.Admin, Name: "named", Namespaces: labels.Everything(), Subject: client,
		Egress: &policy.Rules{
			{Peers: []policy.Peer{{Domains: []policy.Domain{"*.example"}}}, AllPorts: true},
			{Action: policy.Deny, Peers: []policy.Peer{all("0.0.0.0/0"), all("::/0")}, AllPorts: true},
		},
	}
}

// immediateLimitRules writes the limiter's limits to the kernel synchronously.
type immediateLimitRules struct {
	conntrackLimitRules
	*podLab
}

func (r immediateLimitRules) SetLimits(all []compile.RateLimit) {
	r.compiler.SetRateLimits(all)
	r.applyRuleset()
}

// smallConntrackTable wraps the kernel's conntrack table and reports a lower capacity. The test cannot lower the real
// capacity, which all network namespaces share.
type smallConntrackTable struct {
	kernel.Table
	capacity int
}

func (s smallConntrackTable) Usage() (int, int, error) {
	count, _, err := s.Table.Usage()
	return count, s.capacity, err
}

// TestConntrackFloodDoesNotStarveOtherPods has a pod open several times as many connections as the conntrack table can
// hold. The table must never fill up, and all connections of another pod and of the node must succeed and keep their
// entries.
func TestConntrackFloodDoesNotStarveOtherPods(t *testing.T) {
	const capacity, floods, bursts, burst = 2000, 30, 3, 100
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) {
			s := newPodLab(t)
			flooder, client := s.addPod("flooder", 2), s.addPod("client", 4)
			floodTarget, server := netip.AddrPortFrom(hostAddrs(3)[family], 5000), netip.AddrPortFrom(hostAddrs(5)[family], 5000)
			s.startEchoServer(s.addPod("accomplice", 3), floodTarget)
			s.startEchoServer(s.addPod("server", 5), server)
			table := smallConntrackTable{kernel.New("/proc/sys"), capacity}
			g := limiter.New(slog.New(slog.DiscardHandler), table, immediateLimitRules{podLab: s}, func() []cni.Attachment {
				return slices.Collect(maps.Values(s.records))
			})
			g.SetNetwork(s.network())
			own := s.listenUDP(s.node, netip.AddrPortFrom(hostAddrs(1)[family], 4000))
			if !getsReply(own, server, generousTimeout) {
				t.Fatal("the node does not reach its pod")
			}
			last := s.listenUDP(flooder, netip.AddrPortFrom(hostAddrs(2)[family], 9999))
			now, port := time.Now(), uint16(10000)
			for n := range floods {
				for range bursts {
					mustDo(t, "flood", flooder.do(func() error {
						for range burst {
							port++
							if err := sendDatagram(netip.AddrPortFrom(hostAddrs(2)[family], port), floodTarget); err != nil {
								return err
							}
						}
						return nil
					}))
					// Wait until the kernel has processed the flood: either a datagram sent after the flood gets its
					// reply, or the pod is already rate limited.
					for end := time.Now().Add(generousTimeout); len(g.Problems()) == 0 && !getsReply(last, floodTarget, time.Second); {
						if time.Now().After(end) {
							t.Fatal("the flooding pod got no reply and was not limited")
						}
					}
				}
				if !getsReply(s.listenUDP(client, netip.AddrPortFrom(hostAddrs(4)[family], uint16(10000+n))), server, generousTimeout) {
					t.Fatalf("another pod's connection %d failed", n)
				}
				now = now.Add(time.Second)
				mustDo(t, "run the limiter", s.node.do(func() error {
					if count, _, err := table.Usage(); err != nil || count > capacity {
						return fmt.Errorf("%d connections in a table for %d, %w", count, capacity, err)
					}
					return g.Step(now)
				}))
			}
			if all := agentapi.ProblemTexts(g.Problems()); len(all) != 1 || !strings.HasPrefix(all[0], "pod lab/flooder (") {
				t.Errorf("got problems %q, want one about the flooding pod", all)
			}
			left := map[netip.Addr]int{}
			mustDo(t, "count", s.node.do(func() error {
				return table.Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) { left[c.ClientIP]++ })
			}))
			if left[hostAddrs(4)[family]] != floods || left[hostAddrs(1)[family]] == 0 {
				t.Errorf("got entries by client %v, want %d of the other pod and some of the node", left, floods)
			}
			mustDo(t, "delete the flood's entries", s.node.do(func() error {
				if err := (table.DeleteByIP(hostAddrs(2))); err != nil {
					return err
				}
				return g.Step(now.Add(time.Second))
			}))
			if all := agentapi.ProblemTexts(g.Problems()); len(all) > 0 || len(s.compiler.Ruleset().Sets["opens4"].Elements) > 0 {
				t.Errorf("after the flood: got problems %q, want no problems and no limits", all)
			}
		})
	}
}

// sendDatagram sends one UDP datagram from the given address, without waiting for a reply.
func sendDatagram(from, to netip.AddrPort) error {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(from))
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.WriteToUDPAddrPort([]byte("flood"), to)
	return err
}

// TestConnectionRateLimitIsPerPod checks that a pod's new connections above the rate limit are dropped, both to pods
// and to its node, and that another pod is unaffected. A one-way UDP stream counts as one connection, however many
// packets it has.
func TestConnectionRateLimitIsPerPod(t *testing.T) {
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) {
			const rate, tries = 20, 400
			s := newPodLab(t)
			s.compiler.SetPodRateLimit(rate)
			busy, client := s.addPod("busy", 2), s.addPod("client", 3)
			to := netip.AddrPortFrom(hostAddrs(4)[family], 5000)
			s.startEchoServer(s.addPod("server", 4), to)
			silent := s.listenUDP(s.pods["server"], netip.AddrPortFrom(to.Addr(), 5001))
			stream := s.listenUDP(client, netip.AddrPortFrom(hostAddrs(3)[family], 4000))
			for range tries {
				_, err := stream.WriteToUDPAddrPort([]byte("one way"), netip.AddrPortFrom(to.Addr(), 5001))
				mustDo(t, "send", err)
				mustDo(t, "wait", silent.SetReadDeadline(time.Now().Add(generousTimeout)))
				if _, _, err := silent.ReadFromUDPAddrPort(make([]byte, 100)); err != nil {
					t.Fatalf("a packet of an unanswered stream is lost: %v", err)
				}
			}
			s.listenUDP(busy, netip.AddrPortFrom(hostAddrs(2)[family], 9999)) // wait until the pod's address is usable
			start := time.Now()
			mustDo(t, "open", busy.do(func() error {
				node := netip.AddrPortFrom(hostAddrs(1)[family], 5000)
				for n := range tries {
					if err := sendDatagram(netip.AddrPortFrom(hostAddrs(2)[family], uint16(10000+n)), []netip.AddrPort{to, node}[n%2]); err != nil {
						return err
					}
				}
				return nil
			}))
			for n := range rate / 2 {
				if !getsReply(s.listenUDP(client, netip.AddrPortFrom(hostAddrs(3)[family], uint16(20000+n))), to, generousTimeout) {
					t.Fatalf("another pod's connection %d failed", n)
				}
			}
			opened := 0
			mustDo(t, "count", s.node.do(func() error {
				return kernel.New("/proc/sys").Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) {
					if slices.Contains(hostAddrs(2), c.ClientIP) {
						opened++
					}
				})
			}))
			// Allow five more for router solicitations and similar traffic.
			if limit := rate + int(time.Since(start).Seconds()*rate) + 5; opened > limit && limit < tries || opened < rate/2 {
				t.Errorf("got %d of %d connections opened, want at most %d", opened, tries, limit)
			}
		})
	}
}
