//go:build kernel

package hosttrace

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// runInTestNode runs test in the network namespace of a node (10.1.0.1, fd00::1) with one pod (10.1.0.2, fd00::2). It
// first runs script in the pod's namespace.
func runInTestNode(t *testing.T, script string, test func(Node)) {
	t.Helper()
	pod := cni.Attachment{
		Key: cni.Key{IfName: "eth0"}, Pod: cni.Pod{Namespace: "shop", Name: "web"}, Netns: kithtest.Sandbox(t), HostInterface: "kith-a",
		Addresses: kithtest.Addrs("10.1.0.2", "fd00::2"),
	}
	shell := func(script string) error {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	}
	const configureLinkFormat = "ip link set lo up; ip link set %[1]s up; ip address add 10.1.0.%[2]d/24 dev %[1]s; ip address add fd00::%[2]d/64 dev %[1]s nodad\n"
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		if err := shell("ip link add kith-a type veth peer name eth0 netns " + pod.Netns + "\n" + fmt.Sprintf(configureLinkFormat, "kith-a", 1)); err != nil {
			t.Fatal(err)
		}
		if err := ns.WithNetNSPath(pod.Netns, func(ns.NetNS) error { return shell(fmt.Sprintf(configureLinkFormat, "eth0", 2) + script) }); err != nil {
			t.Fatal(err)
		}
		nodes := []policy.Node{{Name: "n1", PodCIDRs: kithtest.Prefixes("10.1.0.0/24", "fd00::/64"), MeshIPs: kithtest.Addrs("10.1.0.1", "fd00::1")}}
		test(Node{
			Sockets:       new(ProbeSockets),
			Network:       func() compile.Network { return compile.Network{Node: "n1", Nodes: nodes} },
			Attachments:   func() []cni.Attachment { return []cni.Attachment{pod} },
			CheckLink:     func(context.Context, cni.Attachment) error { return nil },
			ConntrackFull: func() []string { return nil },
		})
	})
}

func newFlow(from, to string, protocol uint8, port uint16) agentapi.Flow {
	return agentapi.Flow{Source: netip.MustParseAddr(from), Destination: netip.MustParseAddr(to), Protocol: protocol, Port: port}
}

func TestInspectReportsFaultsInDestinationPod(t *testing.T) {
	for _, tt := range []struct{ script, to, want string }{
		{"", "10.1.0.2", "destination passed"},
		{"", "10.1.0.9", "destination failed Kith has attached no pod"},
		{"ip link set eth0 down", "10.1.0.2", "destination failed inside pod shop/web, interface eth0 is down"},
		{"iptables-nft -P INPUT DROP", "10.1.0.2", "destination failed inside pod shop/web, nftables chain ip filter INPUT"},
		{"iptables-nft -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports 15006", "10.1.0.2", "destination diverted"},
		{"ip link add br0 type bridge; ip link set eth0 master br0", "10.1.0.2", "virtual machine"},
	} {
		runInTestNode(t, tt.script, func(n Node) {
			trace := agentapi.NodeTrace{Listening: new(false)}
			n.Inspect(t.Context(), newFlow("10.1.0.1", tt.to, unix.IPPROTO_TCP, 80), &trace)
			if got := describeChecks(trace.Checks); !strings.Contains(got, tt.want) || strings.Contains(got, "diverted") != (trace.Listening == nil) {
				t.Errorf("%q: got %s, listening %v; want %q", tt.script, got, trace.Listening, tt.want)
			}
		})
	}
}

func TestInspectReportsNodeWithoutSourceAddress(t *testing.T) {
	for _, tt := range []struct{ pod, host, nodeAddress string }{
		{"10.1.0.2", "198.51.100.7", "192.0.2.1/24"},
		{"fd00::2", "2001:db8::7", "2001:db8:1::1/64 nodad"},
	} {
		runInTestNode(t, "", func(n Node) {
			for _, step := range []struct {
				script       string
				wantReported bool
			}{
				{"ip link add uplink up type veth peer name router; ip link set router up", false}, // without a route
				{"ip route add " + tt.host + " dev uplink", true},
				{"ip address add " + tt.nodeAddress + " dev uplink", false},
			} {
				if out, err := exec.Command("sh", "-ec", step.script).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v: %s", step.script, err, out)
				}
				var trace agentapi.NodeTrace
				n.Inspect(t.Context(), newFlow(tt.pod, tt.host, unix.IPPROTO_TCP, 443), &trace)
				if got := describeChecks(trace.Checks); strings.Contains(got, "route failed n1 has no address") != step.wantReported {
					t.Errorf("after %q: got %s; want a missing address to be reported: %v", step.script, got, step.wantReported)
				}
			}
		})
	}
}

// TestProbeReportsOutcomePerProtocol checks the outcomes of TCP, UDP and ICMP probes. A firewall inside the pod drops
// replies from port 82, so a timeout on that port shows that probes start in the pod's namespace.
func TestProbeReportsOutcomePerProtocol(t *testing.T) {
	const script = "nft 'table inet t { chain c { type filter hook input priority 0; tcp sport 82 drop; icmp type destination-unreachable @th,240,16 82 drop; }; }'"
	runInTestNode(t, script, func(n Node) {
		l, err := net.Listen("tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		for f, want := range map[agentapi.Flow]string{
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_TCP, 80):  "connected",
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_TCP, 81):  "failed connection refused",
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_TCP, 82):  "failed no response",
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_UDP, 81):  "failed connection refused",
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_UDP, 82):  "inconclusive no response",
			newFlow("10.1.0.1", "10.1.0.2", unix.IPPROTO_ICMP, 0):  "connected",
			newFlow("fd00::2", "fd00::1", unix.IPPROTO_ICMPV6, 0):  "connected",
			newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_SCTP, 80): "inconclusive only TCP",
			newFlow("10.1.0.1", "127.0.0.1", unix.IPPROTO_TCP, 80): "inconclusive 127.0.0.1 is a loopback",
			newFlow("10.1.0.9", "10.1.0.1", unix.IPPROTO_TCP, 80):  "inconclusive 10.1.0.9 belongs neither",
		} {
			timeout := 30 * time.Second
			if f.Port == 82 {
				timeout = 200 * time.Millisecond
			}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			if got := fmt.Sprint(n.probe(ctx, f)); !strings.HasPrefix(got, "{"+want) {
				t.Errorf("%v: got %s, want %s", f, got, want)
			}
			cancel()
		}
	})
}

// TestProbeHandlerLimitsConcurrentProbes checks that one probe more than maxProbes gets status 429. The node has no
// addresses, so no packet is sent.
func TestProbeHandlerLimitsConcurrentProbes(t *testing.T) {
	release, codes := make(chan struct{}), make(chan int, maxProbes+1)
	n := Node{Network: func() compile.Network { <-release; return compile.Network{} }, Attachments: func() []cni.Attachment { return nil }}
	handler := n.ProbeHandler(slog.New(slog.DiscardHandler))
	var group sync.WaitGroup
	for range maxProbes + 1 {
		group.Go(func() {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/?"+newFlow("10.1.0.2", "10.1.0.1", unix.IPPROTO_TCP, 80).Query().Encode(), nil))
			codes <- w.Code
		})
	}
	if code := <-codes; code != http.StatusTooManyRequests {
		t.Errorf("the first response has status %d", code)
	}
	close(release)
	group.Wait()
}

// describeChecks returns a line with the kind, result and detail of each check.
func describeChecks(checks []agentapi.Check) (text string) {
	for _, c := range checks {
		text += fmt.Sprintln(c.Kind, c.Result, c.Detail)
	}
	return text
}
