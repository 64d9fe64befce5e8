//go:build e2e

package egress

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The nodes of the flat cluster, after the control plane.
const sourceNode, firstGateway, secondGateway = 1, 2, 3

const everything = `["0.0.0.0/0", "::/0"]`

// flatCluster is a dual-stack cluster whose EgressGateway billing has two gateways, each with its own addresses.
type flatCluster struct {
	*testCluster
	first, second   []netip.Addr
	nodes           string // the gateways, as YAML
	selected, plain testPod
}

func TestSelectedPodsLeaveOnlyFromGatewayAddresses(t *testing.T) {
	c := flatCluster{testCluster: withExternalServers(fixture.Start(t, cluster.Spec{Name: "egress", Nodes: 4, Stack: cluster.Dual}))}
	c.first, c.second = c.SpareAddresses(0), c.SpareAddresses(1)
	c.permitted, c.nodes = slices.Concat(c.first, c.second), yamlList(c.NodeName(firstGateway), c.NodeName(secondGateway))
	c.step("first packet", func() {
		c.setAddresses("add", firstGateway, c.first)
		c.setAddresses("add", secondGateway, c.second)
		c.Must(c.Apply(t.Context(), gatewayYAML("billing", everything, c.nodes, c.permitted)))
		c.selected, c.plain = c.startPod("selected", "billing", sourceNode), c.startPod("plain", "web", sourceNode)
		c.awaitStatus("billing", "Accepted Enforced Available "+c.NodeName(firstGateway))
		c.selected.connect("tcp", guardedPort, c.first)
		c.selected.sendContinuously()
		c.startPod("on-first", "billing", firstGateway).connect("tcp", guardedPort, c.first)
		c.plain.connect("tcp", freePort, c.Members[sourceNode].Addresses)
	})
	c.step("100 pod starts", c.startManyPods)
	c.step("diagnostics", c.checkDiagnostics)
	c.step("NodePort and egress policy", c.checkNodePortAndPolicy)
	c.step("path MTU", c.checkPathMTU)
	c.step("relabeling", c.relabel)
	c.step("rejected objects", c.applyRejectedObjects)
	c.step("agent restarts and conntrack flushes", c.restartAgents)
	c.step("failover", c.failOver)
	c.step("floating IP", c.moveFloatingIP)
	c.step("second interface", c.useSecondInterface)
	c.removeObjects()
}

func (c *flatCluster) startManyPods() {
	const pods, batch = 100, 20
	var targets []string
	for _, ip := range c.OutsideAddresses() {
		targets = append(targets, netip.AddrPortFrom(ip, guardedPort).String())
	}
	for start := 0; start < pods; start += batch {
		var objects []string
		for i := start; i < start+batch; i++ {
			objects = append(objects, fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: once-%d, namespace: default, labels: {app: billing, once: "%[1]d"}},
  spec: {nodeName: %s, restartPolicy: Never, automountServiceAccountToken: false, containers: [{name: once, image: %q, args: %s}]}}`,
				i, c.NodeName(i%len(c.Members)), artifacts.FlowsImage, yamlList(append([]string{"once"}, targets...)...)))
		}
		c.Must(c.Apply(c.T.Context(), strings.Join(objects, "\n---\n")))
		c.Await("the pods have connected", func() error {
			time.Sleep(time.Second)
			if phases := c.MustKubectl("get", "pods", "-l", "once", "-o", "jsonpath={.items[*].status.phase}"); strings.Count(phases, "Succeeded") != batch {
				return errors.New(phases)
			}
			return nil
		})
		c.MustKubectl("delete", "pods", "-l", "once")
	}
	c.T.Logf("%d of %d first datagrams arrived", c.firstDatagrams.Load(), pods*len(targets))
}

func (c *flatCluster) checkDiagnostics() {
	gateway := c.NodeName(firstGateway)
	for i, ip := range c.OutsideAddresses() {
		to := netip.AddrPortFrom(ip, guardedPort).String()
		c.AwaitKith("why selected "+to, 0, fmt.Sprintf("leaves the cluster through %s, from %s", gateway, c.first[i]), "encrypted to the gateway", "SNAT to")
		c.AwaitKith("why on-first "+to+" --probe", 0, "the destination sees "+c.first[i].String(), "a real connection succeeded")
	}
	c.AwaitKith("flows --from default/selected", 0, fmt.Sprintf("via gateway %s from %s", gateway, c.first[0]))
	c.AwaitKith("status", 0, "EGRESS GATEWAY", c.first[0].String())
	archive := filepath.Join(c.T.TempDir(), "dump.tar.gz")
	c.AwaitKith("sysdump --file "+archive, 0)
	for file, want := range map[string]string{"*/egressgateways.yaml": "name: billing", "*/metrics.txt": `kith_egress_gateway_available{name="billing"} 1`} {
		if out, err := exec.Command("tar", "-xzOf", archive, "--wildcards", file).CombinedOutput(); !strings.Contains(string(out), want) {
			c.T.Errorf("the sysdump's %s lacks %q (%v)", file, want, err)
		}
	}
}

func (c *flatCluster) checkNodePortAndPolicy() {
	const nodePort = 30900
	c.Must(c.serve(c.selected.netns, freePort))
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: selected, namespace: default}, spec: {type: NodePort,
  ipFamilyPolicy: RequireDualStack, externalTrafficPolicy: Local, selector: {name: selected}, ports: [{port: %d, nodePort: %d}]}}`, freePort, nodePort)))
	for _, ip := range c.Members[sourceNode].Addresses {
		c.Await("the NodePort responds", func() error {
			conn, err := dialFrom(c.OutsideNetns(), "tcp", netip.AddrPortFrom(ip, nodePort))
			if err != nil {
				return err
			}
			defer conn.Close()
			return requireSource(conn, time.Second, c.OutsideAddresses())
		})
	}
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: selected, namespace: default},
  spec: {podSelector: {matchLabels: {name: selected}}, policyTypes: [Egress], egress: [{ports: [{port: %d}]}]}}`, freePort)))
	c.selected.awaitBlocked()
	c.selected.connect("tcp", freePort, c.first)
	c.MustKubectl("delete", "networkpolicy", "selected")
}

// checkPathMTU makes the external host a router with a small MTU. The router is not among the EgressGateway's
// destinations, so the gateway must rewrite the source of the router's ICMP errors.
func (c *flatCluster) checkPathMTU() {
	const mtu = 1300
	c.Must(c.Apply(c.T.Context(), gatewayYAML("far", `["198.51.100.7/32", "2001:db8:5::7/128"]`, c.nodes, c.permitted)))
	pod := c.startPod("far", "far", sourceNode)
	for i, server := range []netip.Addr{netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("2001:db8:5::7")} {
		c.MustExec(c.NodeName(firstGateway), "ip", "route", "add", server.String(), "via", c.OutsideAddresses()[i].String())
		_, err := c.OutsideRun(c.T.Context(), "sh", "-ec", fmt.Sprintf(`echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
			ip route add %s dev eth0 mtu lock %d`, server, mtu))
		c.Must(err)
		c.Await("the pod learns the path MTU to "+server.String(), func() error {
			conn, err := dialFrom(pod.netns, "udp", netip.AddrPortFrom(server, freePort))
			c.Must(err)
			defer conn.Close()
			conn.Write(make([]byte, mtu))
			route, err := exec.Command("nsenter", "--net="+pod.netns, "ip", "route", "get", server.String()).CombinedOutput()
			if !strings.Contains(string(route), fmt.Sprint("mtu ", mtu)) {
				return fmt.Errorf("its route is %s (%v)", route, err)
			}
			return nil
		})
	}
	c.MustKubectl("delete", "pod/far", "egressgateway/far")
}

func (c *flatCluster) relabel() {
	// An open UDP flow follows the label in both directions, on a source node and on the gateway.
	for node, pod := range map[int]testPod{sourceNode: c.plain, firstGateway: c.startPod("plain-on-first", "web", firstGateway)} {
		flows := pod.connect("udp", freePort, c.Members[node].Addresses)
		for _, app := range []string{"billing", "web"} {
			c.MustKubectl("label", "--overwrite", "pod", pod.name, "app="+app)
			for _, conn := range flows {
				c.Await("the flow follows app="+app, func() error {
					return requireSource(conn, 200*time.Millisecond, map[string][]netip.Addr{"billing": c.first, "web": c.Members[node].Addresses}[app])
				})
			}
		}
	}
	// The sending pod moves to an object that has just been created, and back.
	for i := range 5 {
		name := fmt.Sprint("moved-", i)
		c.Must(c.Apply(c.T.Context(), gatewayYAML(name, everything, c.nodes, c.permitted)))
		c.MustKubectl("label", "--overwrite", "pod", "selected", "app="+name)
		c.selected.connect("tcp", guardedPort, c.first)
	}
	c.MustKubectl("label", "--overwrite", "pod", "selected", "app=billing")
	c.AwaitKith("why selected "+netip.AddrPortFrom(c.OutsideAddresses()[0], guardedPort).String(), 0, "EgressGateway billing")
	c.MustKubectl("delete", "egressgateways", "--field-selector", "metadata.name!=billing")
}

func (c *flatCluster) applyRejectedObjects() {
	open := c.selected.connect("tcp", guardedPort, c.first)
	for want, object := range map[string]string{
		"spec.destinations[0]":    gatewayYAML("bad", `["example.org"]`, c.nodes, c.first),
		"valid label key":         strings.Replace(gatewayYAML("bad", everything, c.nodes, c.first), "{app:", `{"app ":`, 1),
		"without a prefix length": strings.Replace(gatewayYAML("bad", everything, c.nodes, c.first), c.first[0].String(), c.first[0].String()+"/32", 1),
		"list each Node once":     gatewayYAML("bad", everything, `[a, a]`, c.first),
		"spec.addresses":          gatewayYAML("bad", everything, c.nodes, nil),
	} {
		if err := c.Apply(c.T.Context(), object); err == nil || !strings.Contains(err.Error(), want) {
			c.T.Errorf("got %v for %s, want an error about %s", err, object, want)
		}
	}
	c.Must(c.Apply(c.T.Context(), gatewayYAML("conflict", everything, yamlList(c.NodeName(secondGateway)), c.second)))
	c.Must(c.Apply(c.T.Context(), gatewayYAML("invalid", yamlList(c.OutsideAddresses()[0].String()+"/24"), c.nodes, c.first)))
	for name, reason := range map[string]string{"conflict": "Conflict", "invalid": "Invalid"} {
		c.startPod(name, name, sourceNode).awaitBlocked()
		c.awaitStatus(name, reason+" Rejected Rejected")
		c.AwaitKith("why "+name+" "+netip.AddrPortFrom(c.OutsideAddresses()[0], guardedPort).String(), 1, "it is rejected")
	}
	c.AwaitKith("status", 1, "EgressGatewayRejected", "has host bits")
	c.requireOpen(open, c.first)
	c.plain.connect("tcp", freePort, c.Members[sourceNode].Addresses)
	c.MustKubectl("delete", "pod", "conflict", "invalid")
	c.MustKubectl("delete", "egressgateway", "conflict", "invalid")

	kubelet, err := c.KubeletKubeconfig(c.NodeName(sourceNode))
	c.Must(err)
	if _, err := c.Kubectl(c.T.Context(), "--kubeconfig", kubelet, "annotate", "node", c.NodeName(sourceNode), "kith.network/egress-addresses="+c.first[0].String()); err == nil || !strings.Contains(err.Error(), "kith-annotations") {
		c.T.Errorf("a kubelet advertised an egress address: got %v, want a denial", err)
	}
}

func (c *flatCluster) restartAllAgents() {
	c.MustKubectl("-n", "kith-system", "delete", "pods", "-l", "app.kubernetes.io/name=kith")
	c.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=5m")
}

func (c *flatCluster) restartAgents() {
	open := c.selected.connect("tcp", guardedPort, c.first)
	c.Must(c.Signal(c.NodeName(firstGateway), "kith-agent", unix.SIGSTOP))
	for range 12 { // longer than the tunnel probes need to notice the stopped agent
		time.Sleep(time.Second)
		c.requireOpen(open, c.first)
	}
	c.Must(c.Signal(c.NodeName(firstGateway), "kith-agent", unix.SIGCONT))
	c.Must(errors.Join(c.Kill(c.NodeName(firstGateway), "kith-agent"), c.Kill(c.NodeName(sourceNode), "kith-agent")))
	c.AwaitKith("status", 0)
	c.requireOpen(open, c.first)
	for _, node := range []int{sourceNode, firstGateway, sourceNode} {
		closing := c.selected.connect("tcp", guardedPort, c.first)
		c.MustExec(c.NodeName(node), "conntrack", "-F")
		for _, conn := range closing {
			conn.Close()
		}
	}
}

func (c *flatCluster) failOver() {
	onSecond := c.startPod("on-second", "billing", secondGateway)
	flows := slices.Concat(c.selected.connect("udp", guardedPort, c.first), onSecond.connect("udp", guardedPort, c.first))
	c.Must(c.Disconnect(c.NodeName(firstGateway)))
	start := time.Now()
	open := c.selected.connect("tcp", guardedPort, c.second)
	elapsed := time.Since(start)
	if c.T.Logf("new connections work %s after the gateway was cut off", elapsed); elapsed > 10*time.Second {
		c.T.Errorf("the failover took %s, want at most 10s", elapsed)
	}
	for _, conn := range flows {
		c.Await("the UDP flow continues", func() error { return requireSource(conn, 200*time.Millisecond, c.second) })
	}
	c.awaitStatus("billing", "Accepted AgentDown Available "+c.NodeName(secondGateway))
	open = append(open, onSecond.connect("tcp", guardedPort, c.second)...)

	c.Must(c.Reconnect(c.NodeName(firstGateway)))
	c.AwaitKith("status", 0)
	c.restartAllAgents()
	c.awaitStatus("billing", fmt.Sprintf("Accepted Enforced Available %s,%s", c.NodeName(firstGateway), c.NodeName(secondGateway)))
	c.AwaitKith("status", 0)
	c.requireOpen(open, c.second)

	c.Must(c.PowerCycle(c.NodeName(secondGateway))) // the reboot also removes the node's egress addresses
	start = time.Now()
	c.selected.connect("tcp", guardedPort, c.first)
	c.T.Logf("new connections work %s after the gateway was rebooted", time.Since(start))
	c.Must(c.Disconnect(c.NodeName(firstGateway)))
	c.selected.awaitBlocked()
	c.awaitStatus("billing", "Accepted AgentDown NoGateway")
	c.AwaitKith("status --node "+c.NodeName(sourceNode), 1, "EgressGatewayUnavailable")
	c.AwaitKith("why selected "+netip.AddrPortFrom(c.OutsideAddresses()[0], guardedPort).String(), 1, "EgressGateway billing", "no")
	c.plain.connect("tcp", freePort, c.Members[sourceNode].Addresses)
	c.Must(c.Reconnect(c.NodeName(firstGateway)))
	c.selected.connect("tcp", guardedPort, c.first)
	c.AwaitKith("status", 0)
}

func (c *flatCluster) moveFloatingIP() {
	flows := c.selected.connect("udp", guardedPort, c.first)
	c.setAddresses("del", firstGateway, c.first)
	c.setAddresses("add", secondGateway, c.first)
	_, err := c.OutsideRun(c.T.Context(), "ip", "neighbor", "flush", "all") // in place of a gratuitous ARP
	c.Must(err)
	c.awaitStatus("billing", "Accepted Enforced Available "+c.NodeName(secondGateway))
	for _, conn := range flows {
		c.Await("the UDP flow continues", func() error { return requireSource(conn, 200*time.Millisecond, c.first) })
	}
}

// useSecondInterface gives the first gateway an address on an interface that does not lead to the destination.
func (c *flatCluster) useSecondInterface() {
	const address = "192.0.2.10"
	c.MustExec(c.NodeName(firstGateway), "sh", "-ec", "ip link add eth1 up type veth peer name eth2; ip link set eth2 up; ip address add "+address+"/24 dev eth1")
	c.Must(c.Apply(c.T.Context(), gatewayYAML("second", `["198.51.100.7/32"]`, c.nodes, []netip.Addr{netip.MustParseAddr(address)})))
	c.MustKubectl("patch", "egressgateway", "billing", "--type=merge", "-p", `{"spec": {"except": ["198.51.100.0/24"]}}`)
	c.startPod("second", "second", sourceNode)
	c.awaitStatus("second", "Accepted Enforced Available "+c.NodeName(firstGateway))
	c.AwaitKith("why second 198.51.100.7:443", 2, address+" is on eth1, but the packet leaves through eth0")
	c.MustExec(c.NodeName(firstGateway), "ip", "link", "set", "eth2", "down") // eth1 loses its carrier
	c.awaitStatus("second", "Accepted Enforced NoGateway")
	c.MustKubectl("delete", "pod/second", "egressgateway/second")
}

func (c *flatCluster) removeObjects() {
	flows := c.selected.connect("udp", freePort, c.first)
	c.MustKubectl("delete", "egressgateway", "billing")
	for _, conn := range flows {
		c.Await("the UDP flow leaves from the node", func() error { return requireSource(conn, 200*time.Millisecond, c.Members[sourceNode].Addresses) })
	}
	for _, n := range c.Members {
		c.Await(n.Name+" has nothing left", func() error {
			state := c.MustExec(n.Name, "sh", "-ec", "nft list table inet kith; ip rule; ip -6 rule; ip route show table all")
			annotations := c.MustKubectl("get", "node", n.Name, "-o", "jsonpath={.metadata.annotations}")
			if strings.Contains(state, "gateway") || strings.Contains(state, " 7953") || strings.Contains(annotations, "egress-addresses") {
				return fmt.Errorf("%s\n%s", annotations, state)
			}
			return nil
		})
	}
	if events := c.MustKubectl("get", "events", "-A", "--field-selector=reason=KernelDisagrees"); events != "" {
		c.T.Errorf("the kernel disagrees with the policies:\n%s", events)
	}
}

// TestPodsBehindNATLeaveThroughAHub makes a hub the gateway of the pods at every site, with encryptNodes on. It then
// rotates the keys under an open connection.
func TestPodsBehindNATLeaveThroughAHub(t *testing.T) {
	const hub = 3
	c := withExternalServers(fixture.Start(t, cluster.Spec{Name: "egnat", Nodes: 4, Topology: cluster.Sites, Stack: cluster.IPv4}), "encryptNodes: true")
	c.permitted = c.Members[hub].Addresses // a cloud node's own IP
	var open []net.Conn
	c.step("first packet", func() {
		c.Must(c.Apply(t.Context(), gatewayYAML("billing", `["0.0.0.0/0"]`, yamlList(c.NodeName(hub)), c.permitted)))
		for node := range c.Members {
			pod := c.startPod(fmt.Sprint("pod-", node), "billing", node)
			open = append(open, pod.connect("tcp", guardedPort, c.permitted)...)
			pod.sendContinuously()
		}
		c.awaitStatus("billing", "Accepted Enforced Available "+c.NodeName(hub))
		c.AwaitKith("status", 0, "12 of 12 also encrypt traffic to node IPs")
		c.AwaitKith("why pod-2 "+netip.AddrPortFrom(c.OutsideAddresses()[0], guardedPort).String(), 0, "from "+c.permitted[0].String())
	})
	c.step("key rotation", func() {
		capture, err := c.Capture()
		c.Must(err)
		c.rotateKeys()
		c.requireOpen(open, c.permitted)
		if seen, err := capture.Stop(); err != nil || seen.Leaks != 0 || seen.MissedLeaks != 0 {
			t.Errorf("want no pod IP on the underlay (%v):\n%s", err, seen)
		}
	})
}

// rotateKeys starts a key rotation, and waits until every node sends with its new key.
func (c *testCluster) rotateKeys() {
	read := func() (s fixture.ClusterStatus) {
		c.Must(json.Unmarshal([]byte(c.AwaitKith("status -o json", 0)), &s))
		return s
	}
	before := read().Nodes[0].Report.Keys.Generation
	c.AwaitKith("mesh rotate", 0)
	c.Await("all nodes send with new keys", func() error {
		for _, n := range read().Nodes {
			if n.Report.Keys.Settled <= before {
				return fmt.Errorf("%s has the keys %+v, want a generation after %d", n.Node, n.Report.Keys, before)
			}
		}
		return nil
	})
}
