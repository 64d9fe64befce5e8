//go:build e2e

package egress

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// operatedCluster has a source node, 0, and the gateways 1 and 2.
type operatedCluster struct {
	*testCluster
	addresses [3][]netip.Addr // by node
	nodes     string
	pod       testPod
}

func TestGatewaysInDailyOperation(t *testing.T) {
	c := operatedCluster{testCluster: withExternalServers(fixture.Start(t, cluster.Spec{Name: "egops", Nodes: 3, Stack: cluster.Dual}))}
	c.nodes, c.pod = yamlList(c.NodeName(1), c.NodeName(2)), c.startPod("selected", "billing", 0)
	for _, node := range []int{1, 2} {
		c.addresses[node] = c.SpareAddresses(node)
		c.setAddresses("add", node, c.addresses[node])
		c.permitted = append(c.permitted, c.addresses[node]...)
	}
	c.step("creation and drain", c.resetIdleReaders)
	c.step("dead uplink", c.failUplink)
	c.step("source-based route", c.routeBySource)
	c.step("overlap and priority", c.overlap)
	c.step("no gateway", c.loseAllGateways)
	c.whileReading(c.pod.connect("tcp", freePort, c.addresses[1]), func() { c.MustKubectl("delete", "egressgateway", "billing") })
	c.followTwoTeamsExample()
	c.MustKubectl("delete", "egressgateways", "--all")
	c.rebootOnlyGateway()
}

// rebootOnlyGateway uses the gateway's main IPs, so that neither the gateway nor its addresses change.
func (c *operatedCluster) rebootOnlyGateway() {
	gateway, addresses := c.NodeName(1), c.Members[1].Addresses
	c.MustApply(gatewayYAML("billing", everything, yamlList(gateway), addresses))
	c.awaitStatus("billing", "Accepted Enforced Available "+gateway)
	c.whileReading(c.pod.connect("tcp", freePort, addresses), func() {
		c.Must(c.PowerCycle(gateway))
		// All nodes share the host's kernel, so the test reports the new boot ID in place of the kubelet.
		c.MustKubectl("patch", "node", gateway, "--subresource=status", "-p", `{"status": {"nodeInfo": {"bootID": "next"}}}`)
	})
	c.pod.connect("tcp", freePort, addresses)
}

// whileReading requires that a change resets connections on which nothing is sent.
func (c *operatedCluster) whileReading(all []net.Conn, change func()) {
	c.T.Helper()
	for _, conn := range all {
		c.Must(conn.(*net.TCPConn).SetKeepAlive(false))
	}
	time.Sleep(500 * time.Millisecond) // for the last delayed ACK
	change()
	for _, conn := range all {
		conn.SetDeadline(time.Now().Add(time.Minute))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			c.T.Fatalf("reading from %s: got %v, want a reset", conn.RemoteAddr(), err)
		}
	}
}

func (c *operatedCluster) patch(name, spec string) {
	c.T.Helper()
	c.MustKubectl("patch", "egressgateway", name, "--type=merge", "-p", `{"spec": `+spec+`}`)
}

// moveTo makes all nodes use a gateway, in the way that the manual gives.
func (c *operatedCluster) moveTo(node int) {
	c.T.Helper()
	c.MustKubectl("cordon", c.NodeName(3-node))
	c.awaitStatus("billing", "Accepted Enforced Available "+c.NodeName(node))
	c.MustKubectl("uncordon", c.NodeName(3-node))
	c.pod.connect("tcp", guardedPort, c.addresses[node])
}

func (c *operatedCluster) resetIdleReaders() {
	c.whileReading(c.pod.connect("tcp", freePort, c.Members[0].Addresses), func() { c.MustApply(gatewayYAML("billing", everything, c.nodes, c.permitted)) })
	c.awaitStatus("billing", "Accepted Enforced Available "+c.NodeName(1))
	c.AwaitKith("test --only gateways", 0, "traced 1 pod")
	onGateway := c.startPod("on-gateway", "billing", 1)
	open := slices.Concat(c.pod.connect("tcp", guardedPort, c.addresses[1]), onGateway.connect("tcp", guardedPort, c.addresses[1]))
	c.whileReading(open, func() { c.MustKubectl("cordon", c.NodeName(1)) })
	c.pod.connect("tcp", guardedPort, c.addresses[2])
	c.MustKubectl("uncordon", c.NodeName(1))
	c.MustKubectl("delete", "pod", "on-gateway")
	c.moveTo(1)
}

func (c *operatedCluster) failUplink() {
	servers := c.OutsideAddresses()
	c.patch("billing", `{"probeTargets": `+yamlList(netip.AddrPortFrom(servers[0], freePort), netip.AddrPortFrom(servers[1], freePort))+`}`)
	c.loseProbeTargets()
	cut := func(node int, family string, server netip.Addr) {
		c.RunOnNode(node, fmt.Sprintf("nft 'table inet uplink { chain out { type filter hook postrouting priority 0; %s daddr %s meta l4proto tcp drop; }; }'", family, server))
	}
	cut(1, "ip6", servers[1])
	c.pod.connect("tcp", guardedPort, c.addresses[2])
	cut(2, "ip", servers[0])
	c.AwaitKith("status", 1, "reaches none of spec.probeTargets")
	c.RunOnNode(1, "nft delete table inet uplink")
	c.pod.connect("tcp", guardedPort, c.addresses[1])
	c.RunOnNode(2, "nft delete table inet uplink")
	c.patch("billing", `{"probeTargets": null}`)
	c.AwaitKith("status", 0)
}

// withheldReport keeps a gateway's failures out of the API, like a write that is very late. Its argument is the node.
const withheldReport = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: withheld}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes], resourceNames: [%s]}]}
  validations: [{expression: "object.metadata.annotations[?'kith.network/egress-failures'].orValue('') == ''"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: withheld}
spec: {policyName: withheld, validationActions: [Deny]}
`

// loseProbeTargets requires that connections to other servers survive an outage of the probe targets, although the
// standby's Node does not show its failure.
func (c *operatedCluster) loseProbeTargets() {
	open := c.pod.connect("tcp", guardedPort, c.addresses[1])
	c.MustApply(fmt.Sprintf(withheldReport, c.NodeName(2)))
	for _, node := range []int{2, 1} {
		c.RunOnNode(node, fmt.Sprintf("nft 'table inet target { chain out { type filter hook output priority 0; tcp dport %d drop; }; }'", freePort))
	}
	c.AwaitKith("status", 1, "reaches none of spec.probeTargets", "'withheld'")
	time.Sleep(15 * time.Second) // longer than a node postpones a switch
	for _, node := range []int{1, 2} {
		c.RunOnNode(node, "nft delete table inet target")
	}
	c.MustKubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "withheld")
	c.AwaitKith("status", 0)
	c.requireOpen(open, c.addresses[1])
}

// routeBySource gives the first gateway a VPN for an egress address. The external host must not see that address,
// because it is outside the VPN.
func (c *operatedCluster) routeBySource() {
	inVPN := netip.MustParseAddr("192.168.78.2")
	c.RunOnNode(1, fmt.Sprintf("ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up; ip address add %s/24 dev vpn0; ip route add default dev vpn0 table 78; ip rule add from %[1]s table 78", inVPN))
	c.MustApply(gatewayYAML("vpn", `["0.0.0.0/0"]`, c.nodes, []netip.Addr{inVPN}))
	pod := c.startPod("vpn", "vpn", 0)
	c.AwaitKith("status", 1, "routing rule for the source IP")
	c.AwaitKubectlOutput(`get egressgateway vpn -o jsonpath={.status.conditions[?(@.type=="Available")].status}`, "False")
	pod.awaitBlocked()
	c.AwaitKith("why vpn "+netip.AddrPortFrom(c.OutsideAddresses()[0], guardedPort).String(), 1)
	c.RunOnNode(1, "ip rule del table 78")
	c.awaitStatus("vpn", "Accepted Enforced Available "+c.NodeName(1))
	c.MustKubectl("delete", "pod/vpn", "egressgateway/vpn")
	c.RunOnNode(1, "ip link del vpn0")
}

func (c *operatedCluster) overlap() {
	c.MustApply(gatewayYAML("partner", `["198.51.100.0/24"]`, yamlList(c.NodeName(2)), c.addresses[2]))
	open := c.pod.connect("tcp", guardedPort, c.addresses[1])
	c.patch("partner", `{"priority": 1}`)
	c.awaitStatus("partner", "Accepted Enforced Available "+c.NodeName(2))
	c.AwaitKith("status", 1, "the traffic to 198.51.100.0/24 is dropped")
	c.AwaitKith("why selected 198.51.100.7:443", 1, "partner")
	c.requireOpen(open, c.addresses[1])
	c.MustKubectl("delete", "egressgateway", "partner")

	// A second team's object does not move the first one, whichever gateway advertises its address first.
	other := c.SpareAddresses(3)
	c.setAddresses("add", 1, other)
	c.setAddresses("add", 2, c.SpareAddresses(4))
	c.AwaitKubectlOutput("get nodes -o jsonpath={..annotations}", other[0].String(), other[1].String())
	c.MustApply(gatewayYAML("reports", everything, c.nodes, slices.Concat(other, c.SpareAddresses(4))))
	c.awaitStatus("reports", "Accepted Enforced Available "+c.NodeName(1))
	c.requireOpen(open, c.addresses[1])
	c.MustKubectl("delete", "egressgateway", "reports")

	c.MustApply(strings.Replace(gatewayYAML("newer", everything, c.nodes, other), "app: newer", "app: billing", 1))
	c.AwaitKith("status", 0, "EgressGatewayOrderedByAge")
	c.permitted = append(c.permitted, other...)
	c.patch("newer", `{"priority": 1}`)
	c.pod.connect("tcp", freePort, other)
	c.MustKubectl("delete", "egressgateway", "newer")

	if err := c.Apply(c.T.Context(), gatewayYAML("zeros", `["198.051.100.0/24"]`, c.nodes, other)); err == nil || !strings.Contains(err.Error(), "spec.destinations[0]") {
		c.T.Errorf("got %v for a CIDR with a leading zero, want an error about the field", err)
	}
}

func (c *operatedCluster) loseAllGateways() {
	c.patch("billing", `{"nodes": ["missing"]}`)
	c.Await("the drops are recorded", func() error {
		c.pod.awaitBlocked()
		_, err := c.CheckKith("flows --denied", 0, "default/selected", "gateway")
		return err
	})
	c.MustKith("test --only gateways", 1, "no working gateway")
	c.patch("billing", `{"nodes": `+c.nodes+`}`)
	c.moveTo(1)
}

func (c *operatedCluster) followTwoTeamsExample() {
	example := fixture.ReadPage(c.T, "docs/policy/egress-gateway.md").Section("Overlapping objects").Blocks("yaml")[0]
	red, blue := [2]netip.Addr{c.addresses[1][0], c.addresses[2][0]}, [2]netip.Addr{c.SpareAddresses(3)[0], c.SpareAddresses(4)[0]}
	c.MustApply(strings.NewReplacer("edge-1", c.NodeName(1), "edge-2", c.NodeName(2),
		"192.0.2.10", red[0].String(), "192.0.2.11", red[1].String(), "192.0.2.20", blue[0].String(), "192.0.2.21", blue[1].String(),
	).Replace(example))
	for gateway := range 2 {
		for team, addresses := range map[string][2]netip.Addr{"red": red, "blue": blue} {
			c.MustKubectl("label", "--overwrite", "namespace", "default", "team="+team)
			c.awaitStatus("team-"+team, "Accepted Enforced Available "+c.NodeName(1+gateway))
			// The example leaves IPv6 alone.
			c.pod.connect("tcp", freePort, []netip.Addr{addresses[gateway], c.Members[0].Addresses[1]})
		}
		c.MustKith("status", 0)
		c.MustKubectl("cordon", c.NodeName(1))
	}
}
