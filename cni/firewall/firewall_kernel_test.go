//go:build kernel

package firewall

import (
	"context"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

const (
	unreachableTimeout = 300 * time.Millisecond
	reachableTimeout   = 10 * time.Second
)

// testNode is a network namespace that routes between two pod namespaces.
type testNode struct {
	testing.TB
	node netns.NsHandle
	pods [2]netns.NsHandle
}

func podAddress(i int) string { return []string{"10.244.1.5", "10.244.1.6"}[i] }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestNode(t testing.TB) *testNode {
	l := &testNode{t, kithtest.NewNamespace(t), [2]netns.NsHandle{kithtest.NewNamespace(t), kithtest.NewNamespace(t)}}
	kithtest.InNamespace(t, l.node, func() { must(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644)) })
	for i, pod := range l.pods {
		hostMAC, podMAC := net.HardwareAddr{2, 0, 0, 0, 0, byte(i)}, net.HardwareAddr{2, 0, 0, 0, 1, byte(i)}
		add := func(link string, address string, mac net.HardwareAddr, to string) {
			found, err := netlink.LinkByName(link)
			must(t, err)
			must(t, netlink.LinkSetUp(found))
			ip := net.ParseIP(address).To4()
			_, dst, err := net.ParseCIDR(to)
			must(t, err)
			route := &netlink.Route{LinkIndex: found.Attrs().Index, Dst: dst, Scope: netlink.SCOPE_LINK}
			must(t, netlink.NeighSet(&netlink.Neigh{LinkIndex: found.Attrs().Index, State: netlink.NUD_PERMANENT, IP: ip, HardwareAddr: mac}))
			if to == "0.0.0.0/0" {
				route.Gw = ip
				route.Flags = int(netlink.FLAG_ONLINK)
				route.Scope = netlink.SCOPE_UNIVERSE
			}
			must(t, netlink.RouteReplace(route))
		}
		name := "kith-" + strings.Repeat("0", 9) + string(rune('1'+i))
		kithtest.InNamespace(t, l.node, func() {
			must(t, netlink.LinkAdd(&netlink.Veth{
				LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: hostMAC}, PeerName: "eth0", PeerHardwareAddr: podMAC, PeerNamespace: netlink.NsFd(pod),
			}))
		})
		kithtest.InNamespace(t, pod, func() {
			link, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: net.ParseIP(podAddress(i)).To4(), Mask: net.CIDRMask(32, 32)}}))
			add("eth0", "169.254.1.1", hostMAC, "0.0.0.0/0")
			conn, err := net.ListenPacket("udp4", podAddress(i)+":80")
			must(t, err)
			t.Cleanup(func() { conn.Close() })
			go func() {
				for b := make([]byte, 100); ; {
					n, from, err := conn.ReadFrom(b)
					if err != nil {
						return
					}
					_, _ = conn.WriteTo(b[:n], from)
				}
			}()
		})
		kithtest.InNamespace(t, l.node, func() { add(name, podAddress(i), podMAC, podAddress(i)+"/32") })
	}
	l.expectReachable(true, "without a firewall")
	return l
}

// expectReachable checks whether the first pod gets a UDP reply from the second.
func (n *testNode) expectReachable(want bool, when string) {
	n.Helper()
	var conn net.Conn
	kithtest.InNamespace(n, n.pods[0], func() {
		var err error
		conn, err = net.Dial("udp4", podAddress(1)+":80")
		must(n, err)
	})
	defer conn.Close()
	timeout := unreachableTimeout
	if want {
		timeout = reachableTimeout
	}
	got := false
	for end := time.Now().Add(timeout); !got && time.Now().Before(end); {
		_, err := conn.Write([]byte("kin"))
		must(n, conn.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
		if err == nil {
			_, err = conn.Read(make([]byte, 10))
		}
		got = err == nil
	}
	if got != want {
		n.Errorf("%s: got reachable = %t, want %t", when, got, want)
	}
}

// run runs a shell command in the node's namespace and returns its output.
func (n *testNode) run(command string) string {
	n.Helper()
	var out []byte
	var err error
	kithtest.InNamespace(n, n.node, func() { out, err = exec.Command("sh", "-c", command).CombinedOutput() })
	if err != nil {
		n.Fatalf("%s: %v\n%s", command, err, out)
	}
	return string(out)
}

// newReconciler returns a Reconciler with the agent's default configuration.
func (n *testNode) newReconciler() *Reconciler {
	n.Helper()
	k, err := Open(int(n.node), "kith")
	must(n, err)
	k.Options.HonorForwardRules = config.Default().HonorForwardRules
	return k
}

// startReconciler runs a Reconciler until the test ends.
func (n *testNode) startReconciler() *Reconciler {
	n.Helper()
	k := n.newReconciler()
	k.SetPodCIDRs([]netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- k.Run(ctx, func([]string, error) {}) }()
	n.Cleanup(func() { cancel(); <-done })
	return k
}

// Abridged versions of the rules that Docker, ufw and a rejecting firewall put in the FORWARD chain.
const (
	dockerRules = `iptables -N DOCKER-USER; iptables -N DOCKER-FORWARD; iptables -P FORWARD DROP
		iptables -A FORWARD -j DOCKER-USER; iptables -A FORWARD -j DOCKER-FORWARD; iptables -A DOCKER-FORWARD -i docker0 -j ACCEPT`
	ufwRules = `iptables -N ufw-before-forward; iptables -N ufw-reject-forward; iptables -P FORWARD DROP
		iptables -A FORWARD -j ufw-before-forward; iptables -A FORWARD -j ufw-reject-forward
		iptables -A ufw-before-forward -p icmp -j ACCEPT`
	rejectRules = `iptables -A FORWARD -i docker0 -j ACCEPT; iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited`
)

// TestPodTrafficStaysAllowedInForwardChain checks that pods stay reachable no matter how other programs rewrite the
// iptables FORWARD chain, and that those programs' rules are preserved.
func TestPodTrafficStaysAllowedInForwardChain(t *testing.T) {
	for name, commands := range map[string]string{"Docker": dockerRules, "ufw": ufwRules, "rules that reject": rejectRules} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			l.run(commands)
			original := l.run("iptables-save -t filter | grep -v '^#' | sed 's/ .[0-9]*:[0-9]*.$//'")
			l.expectReachable(false, "without a Keeper")
			k := l.startReconciler()
			l.expectReachable(true, "with a Keeper")
			saved := l.run("iptables-save -t filter | grep -v '^#' | sed 's/ .[0-9]*:[0-9]*.$//'")
			if !strings.Contains(saved, `-A FORWARD -i kith+`) || !strings.Contains(saved, `-A FORWARD -o kith+`) {
				t.Errorf("iptables-save lacks the accept rules:\n%s", saved)
			}
			var rest []string
			for line := range strings.Lines(saved) {
				if !strings.Contains(line, "kith+") {
					rest = append(rest, line)
				}
			}
			if got := strings.Join(rest, ""); got != original {
				t.Errorf("other programs' rules changed from\n%s\nto\n%s", original, got)
			}
			l.run("iptables-save | iptables-restore")
			l.expectReachable(true, "after iptables-restore")
			l.run("iptables -F FORWARD; iptables -P FORWARD DROP; iptables -A FORWARD -j REJECT")
			l.expectReachable(true, "after the chain was flushed")
			l.run("iptables -I FORWARD -j REJECT")
			l.expectReachable(true, "after a REJECT was inserted at the top")
			if all := k.problemTexts(); len(all) > 0 {
				t.Errorf("got unexpected problems %q", all)
			}
		})
	}
}

// TestAdminAcceptRulesAreNotMistakenForKithRules adds an administrator's rules that accept only ICMP on Kith's
// interfaces. The Reconciler must still insert its own rules, and must not delete the administrator's.
func TestAdminAcceptRulesAreNotMistakenForKithRules(t *testing.T) {
	l := newTestNode(t)
	rules := []string{"-A FORWARD -i kith+ -p icmp -j ACCEPT", "-A FORWARD -o kith+ -p icmp -j ACCEPT"}
	l.run("iptables -P FORWARD DROP; iptables " + strings.Join(rules, "; iptables "))
	k := l.newReconciler()
	for _, change := range []string{"true", "iptables -I FORWARD -j REJECT"} {
		l.run(change)
		must(t, k.reconcile())
		saved := l.run("iptables-save -t filter")
		if got := strings.Count(saved, "kith+"); got != 4 || !strings.Contains(saved, rules[0]) || !strings.Contains(saved, rules[1]) {
			t.Errorf("after %q: got\n%s\nwant Kith's two rules and the administrator's two", change, saved)
		}
	}
}

// TestChainIsNotModifiedIfPodTrafficIsAlreadyAllowed covers a chain that accepts by default, and a chain that already
// has Kith's accept rules.
func TestChainIsNotModifiedIfPodTrafficIsAlreadyAllowed(t *testing.T) {
	l := newTestNode(t)
	dumpRules := func() string { return l.run("(iptables-save; ip6tables-save) | grep -v '^#'; nft list ruleset") }
	l.run("iptables -A FORWARD -s 192.0.2.1 -j DROP; ip6tables -P FORWARD ACCEPT")
	k := l.newReconciler()
	for _, commands := range []string{"true", dockerRules} {
		l.run(commands)
		must(t, k.reconcile())
		before := dumpRules()
		must(t, k.reconcile())
		if after := dumpRules(); after != before {
			t.Errorf("the second Keep changed the rules from\n%s\nto\n%s", before, after)
		}
		if commands == "true" && strings.Contains(before, "kith") {
			t.Errorf("Keep modified a chain that accepts by default:\n%s", before)
		}
	}
}
