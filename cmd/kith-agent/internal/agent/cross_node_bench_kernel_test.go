//go:build kernel

package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/nodefirewall"
	"github.com/kithnet/kith/internal/nodefirewall/firewalltest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// BenchmarkCrossNode measures the CPU time of traffic between pods on two nodes, as a multiple of the time with the same
// tunnel and only kube-proxy's table. Policies isolate both pods. The underlay and the pods use the same IP family.
//
// `make bench-instructions` runs it in a guest whose clock counts instructions. On any other machine, the result
// includes the CPU time of unrelated processes.
func BenchmarkCrossNode(b *testing.B) {
	for family, name := range []string{"IPv4", "IPv6"} {
		b.Run(name, func(b *testing.B) {
			sides := map[string]crossNodeLab{}
			for _, side := range []string{"baseline", "default", "encrypted"} {
				sides[side] = newCrossNodeLab(b, family)
			}
			sides["default"].enforcePolicies(nil)
			sides["encrypted"].encryptNodesBehindFirewall()
			costs := map[[2]string][]float64{}
			for b.Loop() {
				for _, w := range workloads() {
					for side, l := range sides {
						key := [2]string{side, w.name}
						costs[key] = append(costs[key], l.measure(w))
					}
				}
			}
			for key, all := range costs {
				if side, kind := key[0], key[1]; side == "baseline" {
					b.ReportMetric(medianValue(all), "baseline-"+kind+"-ns")
				} else {
					b.ReportMetric(medianValue(all)/medianValue(costs[[2]string{"baseline", kind}]), side+"-"+kind+"-ratio")
				}
			}
		})
	}
}

// crossNodeLab is two nodes with a tunnel and kube-proxy's table.
type crossNodeLab struct{ nodeLab }

func newCrossNodeLab(b *testing.B, family int) crossNodeLab {
	tunnel := newTunnelLabOver(b, wireGuardMode(b), family)
	l := crossNodeLab{nodeLab{tunnel, tunnel.nodes[0], tunnel.nodes[1]}}
	for _, n := range l.nodes {
		mustDo(b, "load kube-proxy's table", n.do(func() error {
			load := exec.Command("nft", "-f", fmt.Sprintf("testdata/kube-proxy%d.nft", []int{4, 6}[family]))
			load.Stderr = os.Stderr
			return load.Run()
		}))
	}
	l.measure(workloads()[0]) // completes the handshake and neighbor discovery
	return l
}

func (l crossNodeLab) measure(w workload) float64 {
	return w.measure(l, l.client.pod, l.server.pod, l.server.attachment.Addresses[l.family])
}

// encryptNodesBehindFirewall enforces the policies with encryptNodes, and adds a NodeFirewall.
func (l crossNodeLab) encryptNodesBehindFirewall() {
	for _, n := range l.nodes {
		n.apiNode.Own, n.apiNode.NodeTraffic = n.apiNode.Addresses, overlay.FromAllNodes
	}
	settings := func(n *tunnelNode) overlay.Local {
		local := l.localSettings(n)
		local.Routing.ExemptPorts = config.Default().NodeTraffic.ExemptPorts
		return local
	}
	for _, n := range l.nodes {
		l.applyMesh(n, settings(n), nil)
		network := nodefirewall.NewNetwork(n.apiNode, l.apiNodes(), nil, nil)
		network.WireGuardPort = settings(n).ListenPort
		object := firewalltest.Object(l, "web", "ingress: [{ports: [{port: 443}]}]")
		rules := nodefirewall.Compile(nodefirewall.Input{Objects: []nodefirewall.Object{object}, Network: network, Now: time.Now()})
		table, err := nft.Open(nft.InNamespace(n.fd), nft.Named(nodefirewall.Table))
		mustDo(l, "open the firewall's table", err)
		l.Cleanup(func() { table.Close() })
		empty, err := table.Read(l.Context())
		mustDo(l, "read the firewall's table", err)
		mustDo(l, "load the firewall's table", table.Apply(l.Context(), ruleset.Diff(empty, rules)))
	}
	l.enforcePolicies(func(n *tunnelNode, x *compile.Exceptions) {
		addNodeTrafficExceptions(x, settings(n), l.apiNodes(), n.mesh.RoutedNodeAddresses())
		x.NodeGuard.Labels = true
	})
}

// enforcePolicies runs an enforcer on each node until it has isolated the pod and resumed the fast path.
func (l crossNodeLab) enforcePolicies(addExceptions func(*tunnelNode, *compile.Exceptions)) {
	rules := policy.Rules{{
		Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": "tunnel"})}},
		Ports: []policy.Port{{Protocol: identity.TCP, First: loadPort, Last: loadPort}, {Protocol: identity.UDP, First: loadPort, Last: loadPort}},
	}}
	var pods []identity.Pod
	for _, n := range l.nodes {
		pods = append(pods, tunnelPod(n.apiNode.Name, "tunnel", n.attachment.Addresses...))
	}
	for _, n := range l.nodes {
		network := compilerNetwork(n.apiNode.Name, l.apiNodes(), nil)
		network.Ports = compile.Ports{Gossip: 7950, WireGuard: 51820, Probe: 7951, Announce: 7952}
		if addExceptions != nil {
			addExceptions(n, &network.Exceptions)
		}
		l.enforceOn(n, func(c *compile.Compiler) {
			c.SetNetwork(network)
			c.SetRate(100_000)
			c.ReplaceNamespaces([]identity.Namespace{{Name: tunnelPodNamespace}})
			c.ReplacePods(pods)
			c.ReplacePolicies([]policy.Policy{{Namespace: tunnelPodNamespace, Name: "load", Subject: labels.Everything(), Ingress: &rules, Egress: &rules}})
			c.ReplaceAttachments([]compile.Attachment{enforce.Attachment(n.attachment)})
		})
	}
	mustDo(l, "check that the pods are isolated", l.client.pod.do(func() error {
		closed := netip.AddrPortFrom(l.server.attachment.Addresses[l.family], loadPort+1)
		if _, err := net.DialTimeout("tcp", closed.String(), time.Second); !os.IsTimeout(err) {
			return fmt.Errorf("connection to another port: got %v, want a timeout", err)
		}
		return nil
	}))
}

func (l crossNodeLab) enforceOn(n *tunnelNode, input func(*compile.Compiler)) {
	enforcer := enforce.New(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})), n.table, enforce.Options{FastPath: enforce.FastPath{
		Mask: config.Default().Policy.ConntrackMarkMask, Drain: nft.Drain,
		Clear: func(uint32) ([]uint32, error) { return nil, nil }, // no connection has a stamp yet
	}})
	ctx, stop := context.WithCancel(l.Context())
	stopped := make(chan error)
	go func() { stopped <- enforcer.Run(ctx) }()
	enforcer.Update(input)
	enforcer.Complete()
	reader, err := nft.OpenReader(nft.InNamespace(n.fd))
	mustDo(l, "open the table", err)
	defer reader.Close()
	l.waitUntil("the fast path is on", func() bool {
		var rules []ruleset.Rule
		err := reader.Look(func(v *nft.View) (err error) {
			rules, err = v.Rules(ruleset.ChainFastPath)
			return err
		})
		return err == nil && len(rules) > 0
	})
	stop()
	mustDo(l, "enforce", <-stopped)
}
