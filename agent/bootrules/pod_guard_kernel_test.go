//go:build kernel

package bootrules

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// newRebootedNode returns a node with default routes and a guard, without node encryption.
func newRebootedNode(t *testing.T, g PodTraffic) testNode {
	n := newRoutedNode(t)
	n.bootGuard(guardScript(TunnelTraffic{Pods: g}, guardLifetime))
	return n
}

// bootGuard loads a file that has only a guard.
func (n testNode) bootGuard(script string) {
	n.t.Helper()
	if got := n.boot(script + bootload.NodeFirewallHeading); got != bootload.Loaded {
		n.t.Fatalf("got the outcome %q, want %q", got, bootload.Loaded)
	}
}

func newRoutedNode(t *testing.T) testNode {
	n := newTestNode(t)
	n.ip(`route add default via 192.0.2.254
route add default via 2001:db8::fe
link add other0 up type veth peer name other1
link set other1 up`)
	return n
}

func defaultPodGuard() PodTraffic {
	return NewPodTraffic(testNodes(), overlay.PodCIDRBounds{}, overlay.Migration{})
}

func (n testNode) ip(commands string) { n.run(commands+"\n", "ip", "-batch", "-") }

// expectToPods sends to a pod of a node in both families. want is "sent" or "dropped".
func (n testNode) expectToPods(node int, want string) {
	n.t.Helper()
	for _, format := range []string{"10.244.%d.5:53", "[fd00:%d::5]:53"} {
		if to := fmt.Sprintf(format, node); n.sends(":9", to) != (want == "sent") {
			n.t.Errorf("a datagram to %s was not %s", to, want)
		}
	}
}

func TestBootGuardPassesPodTrafficOnlyOnRoutesThatAreMeantForIt(t *testing.T) {
	const routes = "route replace %s %s\nroute replace %s %s"
	podRoutes := func(v4, v6 string) string { return fmt.Sprintf(routes, "10.244.2.0/24", v4, "fd00:2::/64", v6) }
	defaultRoutes := func(v4, v6 string) string { return fmt.Sprintf(routes, "0.0.0.0/0", v4, "::/0", v6) }
	bounds := overlay.PodCIDRBounds{ReservedRanges: append(reserve("gateway", "192.0.2.3", "2001:db8::3"), reserve(overlay.APIServer, "192.0.2.2")...)}
	for _, tt := range []struct{ name, commands, want string }{
		{"default route", "", "dropped"},
		{"default route through a node", defaultRoutes("via 192.0.2.3", "via 2001:db8::3"), "dropped"},
		{"point-to-point default route", "tuntap add wan0 mode tun\nlink set wan0 up\n" + defaultRoutes("dev wan0", "dev wan0"), "dropped"},
		{"proxy ARP", defaultRoutes("dev eth0", "via 2001:db8::fe"), "dropped"},
		{"proxy NDP", defaultRoutes("via 192.0.2.254", "dev eth0"), "dropped"},
		{"wide route with proxy ARP", "route add 10.0.0.0/8 dev eth0", "dropped"},
		{"pod range with proxy NDP", "route add fd00::/24 dev eth0", "dropped"},
		{"IPv6 next hop", "route replace 0.0.0.0/0 via inet6 fe80::1 dev eth0", "dropped"},
		{"two IPv6 next hops", "route replace 0.0.0.0/0 nexthop via inet6 fe80::1 dev eth0 nexthop via inet6 fe80::2 dev other0", "dropped"},
		{"tunnel", "tuntap add kith1 mode tun\nlink set kith1 up\n" + podRoutes("dev kith1", "dev kith1"), "sent"},
		{"overlapping network", "address add 10.244.2.1/24 dev eth0\naddress add fd00:2::1/64 dev eth0 nodad", "sent"},
		{"plugin with an overlay", podRoutes("via 10.244.2.0 dev other0 onlink", "via fd00:2:: dev other0 onlink"), "sent"},
		{"plugin with direct routes", podRoutes("via 192.0.2.2", "via 2001:db8::2"), "sent"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n, guard := newRoutedNode(t), NewPodTraffic(testNodes(), bounds, overlay.Migration{})
			n.ip(tt.commands)
			r := newTestReconciler(t)
			r.firewall, r.guard = new(""), &TunnelTraffic{Pods: guard}
			kithtest.InNamespace(t, n.ns, func() { r.reconcile(t.Context()) })
			n.bootGuard(strings.TrimSuffix(bootload.ReadFile(r.path()), bootload.NodeFirewallHeading))
			n.expectToPods(2, tt.want)
			n.expectToPods(3, "dropped")
			n.expectToPods(9, "sent")
		})
	}
}

func TestBootGuardLeavesOnlyUnmigratedNodesToThePreviousPlugin(t *testing.T) {
	nodes := testNodes()
	nodes[1].SigningKey = "migrated"
	n := newRebootedNode(t, NewPodTraffic(nodes, overlay.PodCIDRBounds{PodRanges: kithtest.Prefixes("10.244.0.0/16")},
		overlay.Migration{Interfaces: []string{"other0"}, Nodes: []string{"n2", "n3"}}))
	n.ip("route add 10.244.0.0/16 dev other0\nroute add fd00::/16 dev other0")
	n.expectToPods(2, "dropped")
	n.expectToPods(3, "sent")
}

// attachHost connects a namespace that has the node as its default gateway. Its IPs are 198.51.N.2 and 2001:db8:N::2.
func (n testNode) attachHost(subnet int) testNode {
	host := testNode{n.t, kithtest.NewNamespace(n.t)}
	const configure = "address add 198.51.%[1]d.%[2]d/24 dev lan%[1]d\naddress add 2001:db8:%[1]d::%[2]d/64 dev lan%[1]d nodad\nlink set lan%[1]d up"
	n.ip(fmt.Sprintf("link add lan%[1]d type veth peer name lan%[1]d netns /proc/%d/fd/%d", subnet, os.Getpid(), int(host.ns)))
	n.ip(fmt.Sprintf(configure, subnet, 1))
	host.ip(fmt.Sprintf(configure, subnet, 2))
	host.ip(fmt.Sprintf("route add default via 198.51.%[1]d.1\nroute add default via 2001:db8:%[1]d::1", subnet))
	return host
}

// attachGateway connects a default gateway that has the IPs of a pod of n2.
func (n testNode) attachGateway() testNode {
	gateway := n.attachHost(1)
	gateway.ip("address add 10.244.2.5/32 dev lan1\naddress add fd00:2::5/128 dev lan1 nodad")
	n.ip("route replace default via 198.51.1.2\nroute replace default via 2001:db8:1::2")
	return gateway
}

func TestBootGuardDropsForwardedAndTranslatedPodTraffic(t *testing.T) {
	for _, f := range []struct{ family, pod, service, control string }{
		{"ip", "10.244.2.5", "10.96.0.10", "198.51.1.2"}, {"ip6", "fd00:2::5", "fd00:96::10", "2001:db8:1::2"},
	} {
		n := newRebootedNode(t, defaultPodGuard())
		n.run("", "sysctl", "-q", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
		gateway, client := n.attachGateway(), n.attachHost(2)
		for _, hook := range []string{"prerouting", "output"} {
			n.load(fmt.Sprintf("table %[1]s proxy { chain %[2]s { type nat hook %[2]s priority -100; %[1]s daddr %[3]s dnat to %[4]s; }; }", f.family, hook, f.service, f.pod))
		}
		var conn net.PacketConn
		var err error
		kithtest.InNamespace(t, gateway.ns, func() { conn, err = net.ListenPacket(udpNetwork(netip.MustParseAddr(f.pod)), ":53") })
		must(t, err)
		defer conn.Close()
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		// The node sends first. For a forwarded packet, neighbor discovery would need a link-local IP, which is tentative.
		for i, sender := range []testNode{n, client} {
			for _, to := range []string{f.pod, f.service, f.control} {
				sender.sendsPayload(":0", net.JoinHostPort(to, "53"), to)
			}
			payload := make([]byte, 64)
			size, _, err := conn.ReadFrom(payload)
			if got := string(payload[:size]); got != f.control {
				t.Fatalf("sender %d: got the datagram to %q (%v), want only that to %s", i, got, err, f.control)
			}
		}
	}
}

func TestBootGuardDropsOnlyUDPForNextBlocksAndServices(t *testing.T) {
	bounds := overlay.PodCIDRBounds{
		ServiceCIDRs:   kithtest.Prefixes("10.96.0.0/12", "10.96.0.0/16", "fd00:96::/108", "10.1.0.0/16"),
		ReservedRanges: append(reserve(overlay.APIServer, "10.96.0.1"), reserve(overlay.DNSServer, "10.1.0.53")...),
	}
	guard := NewPodTraffic(testNodes(), bounds, overlay.Migration{})
	guard.NextPodCIDRs = kithtest.Prefixes("10.244.4.0/22", "fd00:4::/64")
	n := newRebootedNode(t, guard)
	n.load("table ip proxy { chain output { type nat hook output priority -100; ip daddr 10.96.0.53 dnat to 10.244.4.5; " +
		"ip daddr 10.96.0.54 dnat to 192.0.2.9; }; }")
	for to, want := range map[string]bool{
		"10.244.4.5:9": false, "[fd00:4::5]:9": false, "10.244.4.5:53": true, "[fd00:4::5]:123": true, "10.96.0.53:53": false,
		"10.96.0.10:53": false, "[fd00:96::10]:53": false, "10.96.0.54:53": true, "10.1.0.5:9": true,
	} {
		if got := n.sends(":0", to); got != want {
			t.Errorf("%s: got sent %t, want %t", to, got, want)
		}
	}
	for _, registry := range []string{"10.244.4.5", "10.96.0.10"} {
		if !n.sendsFromSSHPort(registry, 0x02) {
			t.Errorf("a SYN to %s was dropped", registry)
		}
	}
}

func TestBootGuardAnswersTCPClientInThePodRange(t *testing.T) {
	n := newRebootedNode(t, defaultPodGuard())
	var listener net.Listener
	var conn net.Conn
	var err error
	kithtest.InNamespace(t, n.ns, func() { listener, err = net.Listen("tcp", ":22") })
	must(t, err)
	defer listener.Close()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("10.244.2.5")}, Timeout: time.Minute}
	kithtest.InNamespace(t, n.attachGateway().ns, func() { conn, err = dialer.Dial("tcp", "198.51.1.1:22") })
	must(t, err)
	must(t, conn.Close())
}

func TestPodGuardStaysUntilTheAgentEnforces(t *testing.T) {
	guard := TunnelTraffic{Pods: NewPodTraffic(thousandNodes(), overlay.PodCIDRBounds{}, overlay.Migration{})}
	n := newRebootedNode(t, guard.Pods)
	r := n.startReconciler(t.TempDir())
	r.guard = nil
	n.expect(r, "Covered sends=true") // to a node
	n.expectToPods(2, "dropped")
	r.guard = &guard
	n.expect(r, "Covered sends=true")
	n.expectToPods(2, "sent")
}

func TestServiceGuardStaysUntilKubeProxyHasWrittenItsRules(t *testing.T) {
	guard := TunnelTraffic{Pods: NewPodTraffic(testNodes(), overlay.PodCIDRBounds{ServiceCIDRs: kithtest.Prefixes("10.96.0.0/16")}, overlay.Migration{})}
	n := newRebootedNode(t, guard.Pods)
	r := n.startReconciler(t.TempDir())
	r.guard = &guard
	n.ip("link set lo up")
	kithtest.InNamespace(t, n.ns, func() { r.reconcile(t.Context()) })
	if n.sends(":9", "10.96.0.10:53") {
		t.Error("a datagram for a Service left untranslated")
	}
	n.load("table ip proxy { chain output { type nat hook output priority -100; ip daddr 10.96.0.1 tcp dport 443 dnat to 192.0.2.1:6443; }; }")
	kithtest.InNamespace(t, n.ns, func() {
		apiServer, err := net.Listen("tcp4", ":6443")
		must(t, err)
		defer apiServer.Close()
		r.reconcile(t.Context())
	})
	if !n.sends(":9", "10.96.0.10:53") {
		t.Error("the guard has stayed after kube-proxy has written its rules")
	}
}

func TestPodGuardExpiresAndIsReported(t *testing.T) {
	n := newRoutedNode(t)
	n.bootGuard(guardScript(TunnelTraffic{Pods: defaultPodGuard()}, time.Second))
	kithtest.Eventually(t, "the guard expires", func() bool { return n.sends(":9", "10.244.2.5:53") && n.sends(":9", "[fd00:2::5]:53") })
	r := n.startReconciler(t.TempDir())
	// An element's timeout starts when it is added, and nft adds intervals before the peers that the Reconciler reads.
	kithtest.Eventually(t, "the peers expire too", func() bool {
		coverage, err := r.inspectGuard()
		return err == nil && coverage == agentapi.BootGuardExpired
	})
	n.expect(r, "GuardExpired sends=true")
}

func TestPodGuardWorksOnHostsWithoutNft(t *testing.T) {
	t.Setenv("KITH_NFT", withoutNft)
	TestBootGuardPassesPodTrafficOnlyOnRoutesThatAreMeantForIt(t)
	TestBootGuardLeavesOnlyUnmigratedNodesToThePreviousPlugin(t)
	TestBootGuardDropsForwardedAndTranslatedPodTraffic(t)
	TestBootGuardAnswersTCPClientInThePodRange(t)
	TestBootGuardDropsOnlyUDPForNextBlocksAndServices(t)
	TestPodGuardStaysUntilTheAgentEnforces(t)
	TestPodGuardExpiresAndIsReported(t)
}

func TestHostWithoutNftReportsTheRulesThatItCannotLoad(t *testing.T) {
	t.Setenv("KITH_NFT", withoutNft)
	pods, withPeer := TunnelTraffic{Pods: defaultPodGuard()}, guardOfPeer("192.0.2.2")
	withPeer.Pods = pods.Pods
	for name, script := range map[string]string{
		"node firewall":   guardScript(pods, guardLifetime) + bootload.NodeFirewallHeading + "add table inet kith_firewall\n",
		"node encryption": guardScript(*withPeer, guardLifetime) + bootload.NodeFirewallHeading,
	} {
		n := newRoutedNode(t)
		if got := n.boot(script); !got.Failed() {
			t.Errorf("%s: got the outcome %q, want a failure", name, got)
		}
		n.expectToPods(2, "dropped")
	}
}

// A transparent proxy, or the outer cluster of a nested one, accepts connections to the Service kubernetes.
func TestServiceGuardStaysIfTheGatewayAnswersForTheAPIService(t *testing.T) {
	guard := TunnelTraffic{Pods: NewPodTraffic(testNodes(), overlay.PodCIDRBounds{ServiceCIDRs: kithtest.Prefixes("10.96.0.0/16")}, overlay.Migration{})}
	n := newRebootedNode(t, guard.Pods)
	gateway := n.attachGateway()
	gateway.ip("address add 10.96.0.1/32 dev lan1")
	kithtest.InNamespace(t, gateway.ns, func() {
		proxy, err := net.Listen("tcp4", ":443")
		must(t, err)
		t.Cleanup(func() { proxy.Close() })
	})
	r := n.startReconciler(t.TempDir())
	r.guard = &guard
	kithtest.InNamespace(t, n.ns, func() { r.reconcile(t.Context()) })
	if n.sends(":9", "10.96.0.10:53") {
		t.Error("a datagram for a Service left untranslated")
	}
}
