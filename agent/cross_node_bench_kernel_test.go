//go:build kernel

package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
)

// BenchmarkCrossNode measures the CPU time of traffic between pods on two nodes, as a multiple of the time with the
// same tunnel and only kube-proxy's table. Policies isolate both pods, and both nodes record flows. The underlay and
// the pods use the same IP family.
//
// `make bench-instructions` runs it in a guest whose clock counts instructions. On any other machine, the result
// includes the CPU time of unrelated processes.
//
// Each node's flow recorder has its own process, and the benchmark fails unless each node records every connection
// once. The count includes the end of each conntrack entry, and the recorder's share of garbage collection.
func BenchmarkCrossNode(b *testing.B) {
	withNetwork := func(adjust func(*compile.Network)) func(crossNodeLab) {
		return func(l crossNodeLab) { l.enforceWithDefaults(l.isolatedPods(), tunnelUnderlayMTU, adjust) }
	}
	enforceDefault := withNetwork(func(*compile.Network) {})
	ipv4, ipv6 := newBaseline(0, workloads()), newBaseline(1, workloads())
	ipv4.compare(b, "IPv4/default", enforceDefault)
	ipv4.compare(b, "IPv4/encryptPodsToNodes=false", func(l crossNodeLab) { l.enforce(l.isolatedPods(), nil) })
	ipv4.compare(b, "IPv4/encrypted", crossNodeLab.encryptNodesBehindFirewall)
	ipv6.compare(b, "IPv6/default", enforceDefault)
	ipv6.compare(b, "IPv6/encrypted", crossNodeLab.encryptNodesBehindFirewall)
	ipv4.compare(b, "IPv4/deleted-node", withNetwork(func(n *compile.Network) { n.ReleasedCIDRs = kithtest.Prefixes("10.244.3.0/24") }))
	ipv4.compare(b, "IPv4/hub-rules", withNetwork(func(n *compile.Network) { n.Exceptions.Relay = overlay.RelayRange() }))
	ipv4.compare(b, "IPv4/sites", crossNodeLab.separateSites)
	ipv4.compare(b, "IPv4/jumbo", func(l crossNodeLab) {
		l.useJumboFrames()
		l.enforceWithDefaults(l.isolatedPods(), jumboMTU, func(*compile.Network) {})
	})
}

// crossNodeLab is two nodes with a tunnel and kube-proxy's table.
type crossNodeLab struct {
	nodeLab
	recording *labRecording
}

// labRecording is the state of a lab's flow recorders.
type labRecording struct {
	flows     config.Flows
	recorders []recorderProcess // started by enforce
}

func newCrossNodeLab(b *testing.B, family int) crossNodeLab {
	tunnel := newTunnelLabOver(b, wireGuardMode(b), family)
	l := crossNodeLab{nodeLab{tunnel, tunnel.nodes[0], tunnel.nodes[1]}, &labRecording{flows: config.Default().Flows}}
	for _, n := range l.nodes {
		l.runOn(n, "", "nft", "-f", fmt.Sprintf("testdata/kube-proxy%d.nft", []int{4, 6}[family]))
	}
	l.measure(workloads()[0]) // completes the handshake and neighbor discovery
	return l
}

func (l crossNodeLab) setGROTimeout(timeout time.Duration) {
	for _, n := range l.nodes {
		for _, device := range compile.Devices {
			mustDo(l, "set the GRO timeout", n.do(func() error { return wireguard.SetGROTimeout(device, timeout) }))
		}
	}
}

// runOn runs a program in a node's network namespace.
func (l crossNodeLab) runOn(n *tunnelNode, stdin, program string, args ...string) {
	cmd := exec.Command(program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), os.Stderr
	mustDo(l, cmd.String(), n.do(cmd.Run))
}

// replacePod replaces a node's pod with one that has the given attachment.
func (l crossNodeLab) replacePod(n *tunnelNode, a cni.Attachment) {
	old := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: n.attachment.HostInterface}}
	a.Netns = n.pod.path
	n.attachment = a
	mustDo(l, "replace the pod", n.do(func() error {
		return errors.Join(netlink.LinkDel(old), veth.New("/proc/sys").Create(l.Context(), a, func() error { return nil }))
	}))
}

const jumboMTU = 9000

// useJumboFrames raises the underlay's MTU to jumboMTU, and the MTUs of the tunnel and the pods with it.
func (l crossNodeLab) useJumboFrames() {
	const mtu = jumboMTU
	for _, n := range l.nodes {
		underlay := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}
		mustDo(l, "raise the MTU", n.do(func() error { return netlink.LinkSetMTU(underlay, mtu) }))
		local := l.localSettings(n)
		local.UnderlayMTU, local.Routing = mtu, nil
		l.applyMesh(n, local, nil)
		pod := n.attachment
		pod.MTU += mtu - tunnelUnderlayMTU
		l.replacePod(n, pod)
	}
}

// enforceWithDefaults enforces the policies with the routes and rules that tunnel the connections of pods to nodes.
func (l crossNodeLab) enforceWithDefaults(objects crossNodeObjects, underlayMTU int, adjust func(*compile.Network)) {
	for _, n := range l.nodes {
		n.apiNode.InterfaceIPs, n.apiNode.NodeTraffic = n.apiNode.Addresses, overlay.FromPods
	}
	settings := func(n *tunnelNode) overlay.Local {
		local := l.localSettings(n)
		local.UnderlayMTU, local.Routing.ExemptPorts = underlayMTU, config.Default().NodeTraffic.ExemptPorts
		return local
	}
	for _, n := range l.nodes {
		l.applyMesh(n, settings(n), nil)
	}
	l.enforce(objects, func(n *tunnelNode, network *compile.Network) {
		x := &network.Exceptions
		addNodeTrafficExceptions(x, settings(n), l.apiNodes(), nil)
		x.NodeTraffic.HasConntrackLabels = true
		if len(x.NodeTraffic.PodTargets) == 0 {
			l.Fatalf("%s tunnels the connections of its pods to no node", n.apiNode.Name)
		}
		adjust(network)
	})
}

// encryptNodesBehindFirewall enforces the policies with encryptNodes, and adds a NodeFirewall.
func (l crossNodeLab) encryptNodesBehindFirewall() {
	for _, n := range l.nodes {
		n.apiNode.InterfaceIPs, n.apiNode.NodeTraffic = n.apiNode.Addresses, overlay.FromAllNodes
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
		object := firewalltest.NodeFirewall(l, "web", "ingress: [{ports: [{port: 443}]}]")
		rules := nodefirewall.Compile(nodefirewall.Input{Firewalls: []nodefirewall.NodeFirewall{object}, Network: network, Now: time.Now()})
		table, err := nft.Open(nft.Option{NamespaceFD: n.fd}, nft.WithTableName(nodefirewall.Table))
		mustDo(l, "open the firewall's table", err)
		l.Cleanup(func() { table.Close() })
		empty, err := table.Read(l.Context())
		mustDo(l, "read the firewall's table", err)
		mustDo(l, "load the firewall's table", table.Apply(l.Context(), ruleset.Diff(empty, rules)))
	}
	l.enforce(l.isolatedPods(), func(n *tunnelNode, network *compile.Network) {
		addNodeTrafficExceptions(&network.Exceptions, settings(n), l.apiNodes(), n.mesh.RoutedNodeAddresses())
		network.Exceptions.NodeTraffic.HasConntrackLabels = true
	})
}

// separateSites puts the nodes in two sites, with the server's node as the hub. Besides the hub's rules, that adds the
// routes and rules that encrypt traffic to node IPs.
func (l crossNodeLab) separateSites() {
	for _, n := range l.nodes {
		n.apiNode.Labels = map[string]string{overlay.SiteLabel: n.apiNode.Name}
		n.apiNode.InterfaceIPs, n.apiNode.NodeTraffic = n.apiNode.Addresses, overlay.FromOtherSites
	}
	settings := func(n *tunnelNode) overlay.Local {
		local := l.localSettings(n)
		local.Routing.EncryptNodes, local.Routing.ExemptPorts = false, config.Default().NodeTraffic.ExemptPorts
		return local
	}
	l.server.apiNode.Hub = netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], settings(l.server).ListenPort).String()
	for _, n := range l.nodes {
		l.applyMesh(n, settings(n), nil)
	}
	l.enforce(l.isolatedPods(), func(n *tunnelNode, network *compile.Network) {
		x := &network.Exceptions
		addNodeTrafficExceptions(x, settings(n), l.apiNodes(), n.mesh.RoutedNodeAddresses())
		x.NodeTraffic.HasConntrackLabels, x.Relay = true, overlay.RelayRange()
		if len(x.NodeTraffic.Addresses) == 0 || len(overlay.NewSites(n.apiNode.Name, l.apiNodes()).Hubs) == 0 {
			l.Fatalf("%s has no hub, or routes no node IP into the tunnel", n.apiNode.Name)
		}
	})
}

// crossNodeObjects has the pods and policies of one namespace.
type crossNodeObjects struct {
	pods        []identity.Pod
	policies    []policy.Policy
	attachments map[string][]compile.Attachment // by node
}

// isolatedPods returns the lab's two pods, and a policy that allows only loadPort between them.
func (l crossNodeLab) isolatedPods() crossNodeObjects {
	rules := policy.Rules{{
		Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": "tunnel"})}},
		Ports: []policy.Port{{Protocol: identity.TCP, First: loadPort, Last: loadPort}, {Protocol: identity.UDP, First: loadPort, Last: loadPort}},
	}}
	objects := crossNodeObjects{
		policies:    []policy.Policy{{Namespace: tunnelPodNamespace, Name: "load", Subject: labels.Everything(), Ingress: &rules, Egress: &rules}},
		attachments: map[string][]compile.Attachment{},
	}
	for _, n := range l.nodes {
		objects.pods = append(objects.pods, tunnelPod(n.apiNode.Name, "tunnel", n.attachment.Addresses...))
		objects.attachments[n.apiNode.Name] = []compile.Attachment{enforce.ConvertAttachment(n.attachment)}
	}
	return objects
}

// enforce runs an enforcer on each node until it has isolated the pods and resumed the fast path. It then starts
// the node's flow recorder.
func (l crossNodeLab) enforce(objects crossNodeObjects, adjust func(*tunnelNode, *compile.Network)) {
	l.setGROTimeout(wireguard.GROTimeout) // as on a physical machine; the baseline and the rivals have none
	for _, n := range l.nodes {
		network := compilerNetwork(n.apiNode.Name, l.apiNodes(), nil)
		network.Ports = compile.Ports{Gossip: 7950, WireGuard: 51820, Probe: 7951, Announce: 7952}
		mustDo(l, "probe the kernel", n.do(func() error { return errors.Join(nft.CheckLogging(), nft.CheckTCPReset()) }))
		network.LogDenials, network.CanReset = true, true
		network.PodRanges = kithtest.Prefixes("10.244.0.0/16", "fd00:244::/32")
		if adjust != nil {
			adjust(n, &network)
		}
		l.enforceOn(n, func(c *compile.Compiler) {
			loadCompiler(c, network, objects.pods, objects.policies, objects.attachments[n.apiNode.Name])
		})
		l.recording.recorders = append(l.recording.recorders, l.startRecorder(n, network, objects))
	}
	if err := l.connectToOtherPort(); !os.IsTimeout(err) {
		l.Fatalf("connection to another port: got %v, want a timeout", err)
	}
}

func loadCompiler(c *compile.Compiler, network compile.Network, pods []identity.Pod, policies []policy.Policy, attachments []compile.Attachment) {
	c.SetNetwork(network)
	c.ReplaceNamespaces([]identity.Namespace{{Name: pods[0].Namespace}})
	c.ReplacePods(pods)
	c.ReplacePolicies(policies)
	c.ReplaceAttachments(attachments)
}

// connectToOtherPort connects from the client to a listening port of the server that no policy allows.
func (l crossNodeLab) connectToOtherPort() error {
	address := netip.AddrPortFrom(l.server.attachment.Addresses[l.family], loadPort+1).String()
	var listener net.Listener
	mustDo(l, "listen", l.server.pod.do(func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}))
	defer listener.Close()
	return l.client.pod.do(func() error {
		conn, err := net.DialTimeout("tcp", address, time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func (l crossNodeLab) enforceOn(n *tunnelNode, input func(*compile.Compiler)) {
	enforcer := enforce.New(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})), n.table, enforce.Options{FastPath: enforce.FastPath{
		Mask: config.Default().Policy.ConntrackMarkMask, Drain: nft.Drain,
		ClearStamps: func(uint32) ([]uint32, error) { return nil, nil }, // no connection has a stamp yet
	}})
	ctx, stop := context.WithCancel(l.Context())
	stopped := make(chan error)
	go func() { stopped <- enforcer.Run(ctx) }()
	enforcer.Update(input)
	enforcer.MarkSynced()
	reader, err := nft.OpenReader(nft.Option{NamespaceFD: n.fd})
	mustDo(l, "open the table", err)
	defer reader.Close()
	l.waitUntil("the fast path is on", func() bool {
		var rules []ruleset.Rule
		err := reader.WithView(func(v *nft.View) (err error) {
			rules, err = v.Rules(ruleset.ChainFastPath)
			return err
		})
		return err == nil && len(rules) > 0
	})
	stop()
	mustDo(l, "enforce", <-stopped)
}
