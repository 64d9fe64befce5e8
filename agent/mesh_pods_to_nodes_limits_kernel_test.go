//go:build kernel

package agent

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/disk"
)

func (l nodeLab) dialEcho(from *testNetns, port int, to netip.Addr) net.Conn {
	return l.dial(from, "udp", port, netip.AddrPortFrom(to, echoPort))
}

func TestUntrackedServerAnswersPrivilegedPortInTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.untrackServer(fmt.Sprint(echoPort))
	l.awaitTunnel()
	for _, port := range []int{40000, 123} {
		l.requireUnreadable(fmt.Sprint("from port ", port), func() {
			l.requireEcho(l.dialEcho(l.client.pod, port, l.server.apiNode.InterfaceIPs[0]), plaintextMarker)
		})
	}
}

func TestOwnFlowFromDialedPortSurvivesTunnelFailure(t *testing.T) {
	const dialed, other = 30303, 30304
	l := newNodeLab(t).withDefaults()
	l.awaitTunnel()
	server, client := l.server.apiNode.InterfaceIPs[0], l.client.apiNode.InterfaceIPs[0]
	conns := map[int]net.Conn{}
	for _, port := range []int{dialed, other} {
		l.startEchoServer(l.client.testNetns, netip.AddrPortFrom(client, uint16(port)))
		conns[port] = l.dial(l.server.testNetns, "udp", port, netip.AddrPortFrom(client, uint16(port)))
		l.requireEcho(conns[port], "control")
	}
	_, _ = io.WriteString(l.dial(l.client.pod, "udp", 0, netip.AddrPortFrom(server, dialed)), "one datagram")
	l.awaitTunnel()
	for _, n := range l.nodes {
		l.addForeignRules(n, "filter hook input priority 0", "udp dport { 51820, 51821 } drop")
	}
	for _, conn := range conns {
		l.requireEcho(conn, "without the tunnel")
	}
}

func (l nodeLab) sitesSettings(n *tunnelNode, encryptPods bool) overlay.Local {
	local := l.localSettings(n)
	local.Routing.EncryptNodes, local.Routing.EncryptPodsToNodes = false, encryptPods
	return local
}

func (l nodeLab) loadSitesTable(n *tunnelNode, local overlay.Local) {
	network := compilerNetwork(n.apiNode.Name, l.apiNodes(), nil)
	addNodeTrafficExceptions(&network.Exceptions, local, l.apiNodes(), n.mesh.RoutedNodeAddresses())
	network.Exceptions.NodeTraffic.HasConntrackLabels = true
	l.loadTable(n, network)
}

func TestDNSServerInOtherSiteReachesNode(t *testing.T) {
	for _, mode := range []string{overlay.FromOtherSites, overlay.FromPods} {
		t.Run(mode, func(t *testing.T) {
			l := newNodeLab(t)
			for _, n := range l.nodes {
				n.apiNode.NodeTraffic, n.apiNode.Labels = mode, map[string]string{overlay.SiteLabel: n.apiNode.Name}
				l.run(n.testNetns, "2", "tee", "/proc/sys/net/ipv4/conf/eth0/rp_filter")
			}
			for _, n := range l.nodes {
				local := l.sitesSettings(n, mode == overlay.FromPods)
				if n == l.server {
					local.Routing.Bounds.ReservedRanges = []overlay.ReservedRange{overlay.Reserve(l.client.apiNode.InterfaceIPs[0], overlay.DNSServer)}
				}
				l.applyMesh(n, local, nil)
				l.loadSitesTable(n, local)
			}
			l.requireEcho(l.dialEcho(l.client.testNetns, 0, l.server.apiNode.InterfaceIPs[1]), "control")
			l.requireEcho(l.dialEcho(l.client.testNetns, 0, l.server.apiNode.InterfaceIPs[0]), "from the DNS server")
		})
	}
}

// The engine writes the table before it applies routes.
func TestLabelingSiteKeepsPodConnectionsEncrypted(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	conns := l.requirePodReachesServerEncrypted()
	l.server.apiNode.Labels = map[string]string{overlay.SiteLabel: "other"}
	l.loadSitesTable(l.client, l.sitesSettings(l.client, true))
	l.requireUnreadable("before the routes", func() {
		for _, conn := range conns {
			l.requireEcho(conn, plaintextMarker)
		}
	})
}

func TestNodeThatRegistersAgainWaitsForAnnotation(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		o := l.options("podCIDRs: [10.244.0.0/16]")
		stop := l.startAgent(o)
		l.awaitReport(o, "the first agent is ready", func(r agentapi.Report) bool { return r.Ready })
		stop()

		l.patching.Lock() // the API server is slow
		defer l.patching.Unlock()
		node := newAPINode("n1", time.Now().Unix(), "192.0.2.1", "10.244.1.0/24")
		l.api.writeNode(l.T, watch.Deleted, node)
		node.UID = "again"
		l.api.writeNode(l.T, watch.Added, node)
		l.startAgent(o)
		awaited := "this node is joining the mesh: waiting for its annotation " + overlay.NodeTrafficAnnotation
		isReady := false
		l.awaitReport(o, "the second agent has started", func(r agentapi.Report) bool {
			isReady = r.Ready
			return r.Ready || slices.Contains(r.Reasons, awaited)
		})
		if isReady {
			l.Error("got a node that starts pods, want it to wait for its annotation")
		}
	})
}

// A webhook for Nodes fails closed, and its pod cannot start on a node that is not ready.
func TestNodeWithPodsStaysReadyWhileItsAnnotationIsRefused(t *testing.T) {
	for _, change := range []string{"upgrade", "setting"} {
		t.Run(change, func(t *testing.T) {
			inAgentLab(t, func(l agentLab) {
				var isRefused atomic.Bool
				l.serveAPIBehindService("198.51.100.10", func(w http.ResponseWriter, r *http.Request) {
					if isRefused.Load() && r.Method == http.MethodPatch {
						http.Error(w, "failed calling webhook", http.StatusInternalServerError)
						return
					}
					l.answerAPIRequest(w, r)
				})
				off := l.options(withPodRange + "\nencryptPodsToNodes: false")
				stop := l.startAgent(off)
				l.awaitReport(off, "the first agent is ready", isReady)
				l.awaitCache(off, "the node's signing key and UID", func(c overlay.Cache) bool {
					return len(c.Nodes) == 1 && c.Nodes[0].SigningKey != "" && *c.JoinedUID != ""
				})
				stop()
				if stateDir := disk.Dir(off.Config.StateDir); change == "upgrade" {
					cache, err := stateDir.LoadCache()
					mustDo(l, "read the cache", err)
					cache.JoinedUID = nil
					mustDo(l, "write the cache in the earlier layout", stateDir.SaveCache(cache))
				}

				isRefused.Store(true)
				o := l.options(withPodRange)
				l.startAgent(o)
				l.awaitReport(o, "the second agent is ready", isReady)
			})
		})
	}
}
