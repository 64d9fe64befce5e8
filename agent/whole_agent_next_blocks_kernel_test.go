//go:build kernel

package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/agent/podrange"
	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/gossip"
)

const (
	inNextBlock = "10.244.2.5"
	// serviceIP is translated to inNextBlock.
	serviceIP = "10.96.0.53"
)

func isReady(r agentapi.Report) bool { return r.Ready }

func (l agentLab) dropsFromPodCIDR(ip string) bool { return l.dropsNewFlow("10.244.1.1", ip) }
func (l agentLab) dropsFromNode(ip string) bool    { return l.dropsNewFlow("192.0.2.1", ip) }

// dropsNewFlow is like drops, but also varies the destination port, because a reused source port would continue an
// earlier flow.
func (l agentLab) dropsNewFlow(from, to string) bool {
	return l.dropsDatagram(from, to, 10_000+rand.N(40_000))
}

func (l agentLab) dropsDatagram(from, to string, port int) bool {
	conn, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(from)}, &net.UDPAddr{IP: net.ParseIP(to), Port: port})
	mustDo(l, "open a socket", err)
	defer conn.Close()
	_, err = conn.Write([]byte("cleartext"))
	return errors.Is(err, unix.EPERM)
}

func (l agentLab) awaitNextBlockDrop(want bool) {
	l.Helper()
	kithtest.Eventually(l, fmt.Sprint("a datagram for the next block is dropped: ", want), func() bool { return l.dropsFromPodCIDR(inNextBlock) == want })
}

// serveKubeadmConfig replaces the API server with one that has kubeadm's ConfigMap.
func (l agentLab) serveKubeadmConfig(clusterConfiguration func() string) {
	l.serveAPIBehindService("198.51.100.10", func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/kubeadm-config") {
			l.answerAPIRequest(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "ConfigMap", "data": {"ClusterConfiguration": %q}}`, clusterConfiguration())
	})
}

func TestNextBlocksAreGuardedOnlyWhileTheAgentIsStopped(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.runProgram("table ip proxy { chain output { type nat hook output priority -100; ip daddr "+serviceIP+" dnat to "+inNextBlock+"; }; }\n", "nft", "-f", "-")
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitReport(o, "the agent is ready", isReady)
		l.awaitNextBlockDrop(false)
		for start := time.Now(); time.Since(start) < nodeWatchTimerDuration+nodeWatchTimerRenewInterval; time.Sleep(20 * time.Millisecond) {
			if l.dropsFromPodCIDR(inNextBlock) || l.dropsFromNode(serviceIP) || l.dropsFromNode(inNextBlock) {
				l.Fatal("got a drop while the agent runs, want none")
			}
		}
		stop()
		time.Sleep(nodeWatchTimerDuration + 100*time.Millisecond)
		if fromPod, throughService := l.dropsFromPodCIDR(inNextBlock), l.dropsFromNode(serviceIP); !fromPod || !throughService {
			l.Errorf("got drops from the pod CIDR: %t, and through a Service: %t, want both", fromPod, throughService)
		}
		if l.dropsFromPodCIDR("10.244.200.5") {
			l.Error("got a drop for a distant block, want none")
		}
		for port, want := range map[int]bool{8125: true, 53: false, 123: false} {
			if got := l.dropsDatagram("192.0.2.1", inNextBlock, port); got != want {
				l.Errorf("port %d: got a drop of the node's own UDP: %t, want %t", port, got, want)
			}
		}
		if !l.dropsDatagram("192.0.2.1", serviceIP, 53) {
			l.Error("got no drop of the node's DNS through a Service, want one")
		}
		l.startAgent(o)
		l.awaitNextBlockDrop(false)
	})
}

// gossipAsUnknownNode joins the agent's gossip under a name that has no Node.
func (l agentLab) gossipAsUnknownNode() {
	member, err := gossip.Start(gossip.Config{
		Name: "n2", Bind: netip.MustParseAddrPort("192.0.2.1:7951"), Keys: [][]byte{make([]byte, 32)}, Record: []byte("claim"),
		Verifier: acceptAllVerifier{}, Log: slog.New(slog.DiscardHandler),
	})
	mustDo(l, "start gossip", err)
	member.SetSeeds(map[string][]netip.AddrPort{"n1": {netip.MustParseAddrPort("192.0.2.1:7950")}})
	l.background(member.Run)
}

func TestAgentWithoutAPIServerGuardsNextBlocksOnlyAfterAJoin(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.serveKubeadmConfig(func() string { return "" })
		o := l.options("")
		l.startAgent(o)
		l.awaitReport(o, "the agent is ready", isReady)
		l.awaitNextBlockDrop(false)
		l.runProgram("table ip cut { chain input { type filter hook input priority 0; tcp sport 6443 drop; }; }\n", "nft", "-f", "-")
		const joinWait = 35 * time.Second // of a new node, for a peer that still gossips
		for start := time.Now(); time.Since(start) < joinWait; time.Sleep(100 * time.Millisecond) {
			if l.dropsFromPodCIDR(inNextBlock) {
				l.Fatalf("got a drop after %s without the API server, want none before a node joins", time.Since(start))
			}
		}
		l.gossipAsUnknownNode()
		l.awaitNextBlockDrop(true)
		l.runProgram("delete table ip cut\n", "nft", "-f", "-")
		l.awaitNextBlockDrop(false)
	})
}

func TestNewNodeWaitsForTheTimersOfStoppedAgents(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		node := newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24")
		node.CreationTimestamp = metav1.Now()
		l.api.writeNode(l.T, watch.Modified, node)
		l.startAgent(l.options(""))
		kithtest.Eventually(l, "the agent marks its Node as usable", l.hasPatchedNodeStatus.Load)
		if age := time.Since(node.CreationTimestamp.Time); age < nodeWatchTimerDuration {
			l.Errorf("got a usable Node after %s, want at least %s", age, nodeWatchTimerDuration)
		}
	})
}

// serveKubeProxy answers on the loopback address of the lab's network namespace.
func (l agentLab) serveKubeProxy() (stop func()) {
	listener, err := net.Listen("tcp4", fmt.Sprint("127.0.0.1:", podrange.KubeProxyPort))
	mustDo(l, "listen", err)
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"kubeproxy.config.k8s.io": {"clusterCIDR": "10.244.0.0/16"}}`)
	}))
	return func() { listener.Close() }
}

func (l agentLab) awaitSavedRules(text string) {
	l.Helper()
	kithtest.Eventually(l, "the rules for the next boot have "+text, func() bool {
		return strings.Contains(bootload.ReadFile(bootload.RulesPath), text)
	})
}

// translateAPIService gives the Service kubernetes a new endpoint, as kube-proxy does when the API server moves.
func (l agentLab) translateAPIService(endpoint string) {
	l.runProgram("flush chain ip proxy output\nadd rule ip proxy output ip daddr 10.96.0.1 dnat to "+endpoint+"\n", "nft", "-f", "-")
}

func TestAPIServerThatMovesIntoGuardedAddressesStaysReachable(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		// The range is half full, so the next blocks follow it.
		l.serveKubeadmConfig(func() string { return "networking: {podSubnet: 10.244.0.0/23}" })
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitReport(o, "the agent is ready", isReady)
		l.awaitDrop("10.244.0.5", true)
		stop()
		l.awaitNextBlockDrop(true)
		for _, endpoint := range []string{"10.244.0.5", inNextBlock} {
			if l.translateAPIService(endpoint); l.dropsFromNode("10.96.0.1") || l.dropsFromPodCIDR("10.96.0.1") {
				l.Errorf("got a drop for the Service kubernetes at %s, want none", endpoint)
			}
		}
	})
}

func TestRestartKeepsKubeProxysRangeAndTheKubeletsServer(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		const balancer = "10.244.77.7"
		stopProxy := l.serveKubeProxy()
		var listener net.Listener
		var err error
		kithtest.InNamespace(l, l.attachRouter(balancer), func() { listener, err = net.Listen("tcp4", balancer+":6443") })
		mustDo(l, "listen", err)
		defer listener.Close()
		kubelet, err := net.Dial("tcp4", balancer+":6443")
		mustDo(l, "connect", err)
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitCache(o, "both", func(cache overlay.Cache) bool {
			return len(cache.ProxyRanges) > 0 && slices.Contains(cache.APIServers, netip.MustParseAddr(balancer))
		})
		stop()
		stopProxy()
		kubelet.Close()
		l.runProgram("flush ruleset\n", "nft", "-f", "-") // as a reboot does
		l.startAgent(o)
		if l.awaitDrop(inPodRange, true); l.drops(balancer) {
			l.Error("got a drop for the server of a kubelet that is reconnecting, want none")
		}
	})
}

func TestNextBlocksOfAHomeRangeAreSavedForTheNextBoot(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.api.writeNode(l.T, watch.Modified, newAPINode("n1", 1, "192.0.2.1", "192.168.0.0/24"))
		l.serveKubeadmConfig(func() string { return "networking: {podSubnet: 192.168.0.0/16, serviceSubnet: 10.96.0.0/12}" })
		l.startAgent(l.options(""))
		l.awaitSavedRules("next_blocks4 { 192.168.1.0/24")
		l.awaitSavedRules("services4 { 10.96.0.0/12")
	})
}

func TestNewPodCIDRThatCoversTheControlPlaneEndpointIsRefused(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		balancer := l.addNodeAroundControlPlaneEndpoint()
		o := l.options("")
		l.startAgent(o)
		l.awaitReport(o, "the pod CIDR is refused", func(r agentapi.Report) bool { return hasProblem(r, agentapi.CodePodCIDRRefused, balancer) })
		l.awaitDrop(inPodRange, true)
		kithtest.Eventually(l, "the load balancer is reachable outside the tunnel", func() bool { return !l.dropsFromNode(balancer) })
	})
}

func TestKubeProxysRangeGuardsButRefusesNoNode(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.api.writeNode(l.T, watch.Added, newAPINode("n2", 2, "192.0.2.2", "10.1.2.0/24"))
		o := l.options("")
		l.startAgent(o)
		l.awaitReport(o, "the agent is ready", isReady)
		defer l.serveKubeProxy()()
		l.awaitDrop(inPodRange, true)
		if r := l.awaitReport(o, "the agent is ready", isReady); hasProblem(r, agentapi.CodePodCIDRRefused, "") {
			l.Errorf("got the problems %v, want no refusal", r.Problems)
		}
	})
}

func hasProblem(r agentapi.Report, code agentapi.Code, text string) bool {
	return slices.ContainsFunc(r.Diagnostics, func(p agentapi.Problem) bool { return p.Code == code && strings.Contains(p.Detail, text) })
}

func TestNodeOutsidePodSubnetStartsNoPodUntilTheRangeGrows(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		var podSubnet atomic.Value
		podSubnet.Store("10.244.2.0/23")
		l.serveKubeadmConfig(func() string { return fmt.Sprintf("networking: {podSubnet: %s}", podSubnet.Load()) })
		for i := int64(2); i <= 3; i++ {
			l.api.writeNode(l.T, watch.Added, newAPINode(fmt.Sprint("n", i), i, fmt.Sprint("192.0.2.", i), fmt.Sprintf("10.244.%d.0/24", i)))
		}
		o := l.options("")
		l.startAgent(o)
		l.awaitReport(o, "the range keeps the agent from being ready", func(r agentapi.Report) bool {
			return strings.Contains(strings.Join(r.Reasons, ""), "outside the cluster's pod ranges")
		})
		podSubnet.Store("10.244.0.0/16")
		l.api.writeNode(l.T, watch.Added, newAPINode("n4", 4, "192.0.2.4", "10.244.4.0/24"))
		l.awaitReport(o, "the agent is ready and refuses no Node", func(r agentapi.Report) bool {
			return r.Ready && !hasProblem(r, agentapi.CodePodCIDRRefused, "")
		})
	})
}

func TestGuardOfThePodRangeSparesLoadBalancersOfTheAPIServer(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		const named, ofKubelet = "10.244.77.6", "10.244.77.7"
		l.writeFile("/var/run/hosts", []byte(named+" api.example.org\n"))
		mustDo(l, "replace the hosts file in the lab's mount namespace", unix.Mount("/var/run/hosts", "/etc/hosts", "", unix.MS_BIND, ""))
		l.serveKubeadmConfig(func() string {
			return "{controlPlaneEndpoint: 'api.example.org:6443', networking: {podSubnet: 10.244.0.0/16}}"
		})
		// The address is local only while the kubelet connects, because a local address is never guarded.
		l.ip("address add " + ofKubelet + "/32 dev lo")
		listener, err := net.Listen("tcp4", ofKubelet+":8443")
		mustDo(l, "listen", err)
		defer listener.Close()
		kubelet, err := net.Dial("tcp4", ofKubelet+":8443")
		mustDo(l, "connect", err)
		defer kubelet.Close()
		l.ip("address delete " + ofKubelet + "/32 dev lo")
		l.startAgent(l.options(""))
		l.awaitDrop(inPodRange, true)
		for _, ip := range []string{named, ofKubelet} {
			if l.drops(ip) {
				l.Errorf("got a drop for %s, want it reachable", ip)
			}
		}
		kithtest.Eventually(l, "the rules for the next boot guard the addresses around the load balancers", func() bool {
			files, _ := filepath.Glob(filepath.Join(installrecord.Dir, "*.nft")) // the pattern is valid
			return slices.ContainsFunc(files, func(name string) bool {
				script, _ := os.ReadFile(name) // the agent may be replacing the file
				return strings.Contains(string(script), "10.244.77.4/31") && strings.Contains(string(script), "10.244.77.8/29")
			})
		})
	})
}

func TestLastingDropsOfAHostAreAProblemUntilItHasARoute(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		o := l.options(withPodRange)
		l.startAgent(o)
		l.awaitDrop(inPodRange, true)
		namesHost := func(r agentapi.Report) bool { return hasProblem(r, agentapi.CodePodRangeDropsHost, inPodRange) }
		for start := time.Now(); !namesHost(l.awaitReport(o, "the agent is ready", isReady)); time.Sleep(time.Second) {
			if !l.drops(inPodRange) || time.Since(start) > time.Minute {
				l.Fatal("got no drop, or no problem within a minute, want both")
			}
		}
		l.ip("route add 10.244.77.0/24 via 192.0.2.254")
		l.awaitReport(o, "the problem ends", func(r agentapi.Report) bool { return !namesHost(r) })
	})
}
