//go:build kernel

package agent

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	agentclient "github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

const (
	withPodRange = "podCIDRs: [10.244.0.0/16]"
	inPodRange   = "10.244.77.5"
)

// drops reports whether the node's rules drop a datagram to ip.
func (l agentLab) drops(ip string) bool {
	conn, err := net.Dial("udp", net.JoinHostPort(ip, "53"))
	mustDo(l, "open a socket", err)
	defer conn.Close()
	_, err = conn.Write([]byte("cleartext"))
	return errors.Is(err, unix.EPERM)
}

func (l agentLab) awaitDrop(ip string, want bool) {
	l.Helper()
	kithtest.Eventually(l, fmt.Sprintf("a datagram to %s is dropped: %t", ip, want), func() bool { return l.drops(ip) == want })
}

func (l agentLab) ip(commands string) { l.runProgram(commands+"\n", "ip", "-batch", "-") }

// attachRouter moves the other end of the underlay to a new namespace, which is the node's gateway and has another IP.
func (l agentLab) attachRouter(ip string) netns.NsHandle {
	router := kithtest.NewNamespace(l)
	l.ip(fmt.Sprintf("link set void netns /proc/%d/fd/%d", os.Getpid(), int(router)))
	kithtest.InNamespace(l, router, func() {
		l.ip("link set lo up\nlink set void up\naddress add 192.0.2.254/24 dev void\naddress add " + ip + "/32 dev void")
	})
	return router
}

// serveAPIBehindService replaces the API server with one that the agent reaches through the ClusterIP and the gateway.
func (l agentLab) serveAPIBehindService(endpoint string, handler http.HandlerFunc) {
	const clusterIP = "10.96.0.1"
	public, private, err := ed25519.GenerateKey(rand.Reader)
	mustDo(l, "generate a key", err)
	template := &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(clusterIP)}, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	mustDo(l, "create a certificate", err)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/endpointslices/kubernetes") {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "endpoints": [{"addresses": [%q]}], "ports": [{"port": 6443}]}`, endpoint)
			return
		}
		handler(w, r)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}}}
	kithtest.InNamespace(l, l.attachRouter(endpoint), func() { server.Listener, err = net.Listen("tcp4", endpoint+":6443") })
	mustDo(l, "listen", err)
	server.StartTLS()
	l.Cleanup(server.CloseClientConnections)
	l.runProgram("table ip proxy { chain output { type nat hook output priority -100; ip daddr "+clusterIP+" dnat to "+endpoint+"; }; }\n", "nft", "-f", "-")
	l.Setenv("KUBERNETES_SERVICE_HOST", clusterIP)
	l.Setenv("KUBERNETES_SERVICE_PORT", "6443")
	l.writeFile("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
}

func TestRestartKeepsTheGuardWhileKubeadmsRangeIsUnreadable(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		var fails atomic.Bool
		l.serveAPIBehindService("198.51.100.10", func(w http.ResponseWriter, r *http.Request) {
			switch {
			case !strings.HasSuffix(r.URL.Path, "/kubeadm-config"):
				l.answerAPIRequest(w, r)
			case fails.Load():
				w.WriteHeader(http.StatusServiceUnavailable)
			default:
				w.Header().Set("Content-Type", "application/json")
				fmt.Fprint(w, `{"apiVersion": "v1", "kind": "ConfigMap", "data": {"ClusterConfiguration": "networking: {podSubnet: 10.244.0.0/16}"}}`)
			}
		})
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitDrop(inPodRange, true)
		stop()
		fails.Store(true)
		l.startAgent(o)
		l.awaitReport(o, "the second agent is ready", func(r agentapi.Report) bool { return r.Ready })
		if !l.drops(inPodRange) {
			l.Error("got a datagram for the pod range on the default route, want the previous agent's guard kept")
		}
	})
}

func TestRestartWithoutAPodRangeEndsTheGuard(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		stop := l.startAgent(l.options(withPodRange))
		l.awaitDrop(inPodRange, true)
		stop()
		l.startAgent(l.options(""))
		l.awaitDrop(inPodRange, false)
	})
}

// A control plane that is not a Node, as with k0s, may have an IP in podCIDRs.
func TestGuardOfThePodRangeNeverCutsOffTheAPIServer(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.serveAPIBehindService(inPodRange, func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/servicecidrs") { // the first request for the cluster's ranges
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			l.answerAPIRequest(w, r)
		})
		l.startAgent(l.options("podCIDRs: [10.244.0.0/16, 10.250.0.0/16]"))
		l.awaitDrop("10.250.0.5", true) // although the cluster's ranges stay unreadable
		l.awaitSavedRules("10.250.0.0/16")
		if l.drops(inPodRange) {
			l.Error("got a drop for the API server's IP, want it reachable")
		}
	})
}

func TestAgentGuardsThePodRangeExceptWhileARouteLeadsIntoIt(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.ip("link add vpn0 up type veth peer name vpn1\nlink set vpn1 up\naddress add 198.51.100.2/24 dev vpn0")
		l.startAgent(l.options(withPodRange))
		l.awaitDrop(inPodRange, true)
		// The kernel sends no RTM_DELROUTE for the IPv4 routes of an interface that is deleted.
		for _, deletion := range []string{"route delete 10.244.64.0/18", "link delete vpn0"} {
			l.ip("route add 10.244.64.0/18 via 198.51.100.1")
			l.awaitDrop(inPodRange, false)
			l.ip(deletion)
			l.awaitDrop(inPodRange, true)
		}
	})
}

func TestWhyAsksForARouteOnlyWhereItHelps(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		peer := newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24")
		l.api.writeNode(l.T, watch.Added, peer)
		o := l.options(withPodRange)
		l.startAgent(o)
		l.awaitDrop(inPodRange, true)
		l.api.writeNode(l.T, watch.Deleted, peer)
		kithtest.Eventually(l, "a connection to the deleted Node's pod is refused", func() bool {
			_, err := net.DialTimeout("tcp", "10.244.2.5:80", 100*time.Millisecond)
			return errors.Is(err, unix.ECONNREFUSED)
		})
		for to, want := range map[string]bool{"10.244.2.5": false, inPodRange: true} {
			flow := agentapi.Flow{Source: netip.MustParseAddr("192.0.2.1"), Destination: netip.MustParseAddr(to), Protocol: unix.IPPROTO_UDP, Port: 53}
			p, err := agentclient.NodeTrace(l.Context(), o.Config.Socket(), flow)
			mustDo(l, "trace the flow", err)
			if got := strings.Contains(fmt.Sprint(p.Checks), "add a route"); got != want || p.Accepted != want {
				l.Errorf("%s: got the checks %v and the drop %q, want a request for a route: %t", to, p.Checks, p.DroppedBy, want)
			}
		}
	})
}

// The routes to a gateway for 0.0.0.0/0 omit the known pod CIDRs, so many of them are narrower than the pod range.
func TestPodRangeStaysGuardedBesideAnEgressGateway(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		const gateway = `{"apiVersion": "kith.network/v1alpha1", "kind": "EgressGateway", "metadata": {"name": "out", "uid": "out", "resourceVersion": "1"},
			"spec": {"subject": {"namespaces": {"matchLabels": {"team": "a"}}}, "destinations": ["0.0.0.0/0"], "nodes": ["n2"], "addresses": ["192.0.2.2"]}}`
		l.serveAPIBehindService("198.51.100.10", func(w http.ResponseWriter, r *http.Request) {
			if !strings.HasSuffix(r.URL.Path, "/egressgateways") || r.URL.Query().Has("watch") {
				l.answerAPIRequest(w, r)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"apiVersion": "kith.network/v1alpha1", "kind": "EgressGatewayList", "metadata": {"resourceVersion": "1"}, "items": [%s]}`, gateway)
		})
		l.startAgent(l.options(withPodRange))
		l.awaitDrop(inPodRange, true)
		l.addSilentPeer(0)
		var peer *unstructured.Unstructured
		l.api.do(func() {
			for _, node := range l.api.objects("nodes") {
				if node.GetName() == "n2" {
					peer = node.DeepCopy()
				}
			}
		})
		annotations := peer.GetAnnotations()
		annotations[overlay.EgressAddressesAnnotation] = "192.0.2.2"
		peer.SetAnnotations(annotations)
		l.api.write(watch.Modified, "nodes", peer)
		kithtest.Eventually(l, "the agent routes to the gateway", func() bool {
			routes, _ := exec.Command("ip", "route", "show", "table", fmt.Sprint(overlay.EgressTable)).Output() // the table is missing at first
			return strings.Contains(string(routes), "10.244.64.0/18")
		})
		// Once the agent has followed this route, it has also read the gateway's.
		l.ip("route add 10.244.200.0/24 via 192.0.2.254")
		l.awaitDrop("10.244.200.5", false)
		if !l.drops(inPodRange) {
			l.Error("got a datagram for the pod range on the default route, want it dropped")
		}
	})
}

// A Node that registers again gets another pod CIDR, while its pods keep their IPs until they are recreated.
func TestPodRangeIsGuardedAgainAfterAPodOfAFormerCIDRIsGone(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.startAgent(l.options(withPodRange))
		l.awaitDrop(inPodRange, true)
		l.ip("link add kith-old up type veth peer name kith-peer\nlink set kith-peer up\nroute add " + inPodRange + " dev kith-old")
		l.ip("route add 10.244.200.0/24 via 192.0.2.254")
		l.awaitDrop("10.244.200.5", false) // the agent has read both routes
		time.Sleep(time.Second)            // a pending dump would hide the fault
		l.ip("link delete kith-old")
		l.awaitDrop(inPodRange, true)
	})
}

// addNodeAroundControlPlaneEndpoint adds a Node whose pod CIDR contains kubeadm's controlPlaneEndpoint, and returns that IP.
func (l agentLab) addNodeAroundControlPlaneEndpoint() string {
	const balancer = "10.244.2.50"
	l.serveKubeadmConfig(func() string {
		return "{controlPlaneEndpoint: " + balancer + ", networking: {podSubnet: 10.244.0.0/16}}"
	})
	l.api.writeNode(l.T, watch.Added, newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"))
	return balancer
}

// After a reboot, kube-proxy needs controlPlaneEndpoint before the agent can read that address again.
func TestRefusalOfPodCIDRThatCoversControlPlaneEndpointSurvivesRestart(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		balancer := l.addNodeAroundControlPlaneEndpoint()
		isRefused := func(r agentapi.Report) bool { return hasProblem(r, agentapi.CodePodCIDRRefused, balancer) }
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitCache(o, "the refusal", func(c overlay.Cache) bool {
			return len(c.LoadBalancers) > 0 && len(c.Nodes) == 2 && len(c.Nodes[1].PodCIDRs) == 0
		})
		stop()

		l.runProgram("table ip cut { chain input { type filter hook input priority 0; tcp sport 6443 drop; }; }\n", "nft", "-f", "-")
		l.startAgent(o)
		l.awaitReport(o, "the pod CIDR is refused without the API server", isRefused)
		l.runProgram("delete table ip cut\n", "nft", "-f", "-")
		l.awaitReport(o, "the pod CIDR stays refused", func(r agentapi.Report) bool { return r.Ready && isRefused(r) })
	})
}
