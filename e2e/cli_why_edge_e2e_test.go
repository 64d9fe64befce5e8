//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// This file has the parts of TestWhyAgreesWithRealConnections that concern the edge of the cluster: NodeFirewalls,
// EgressGateways, secondary addresses, shared load balancer IPs and node encryption.

// firstWhyBalancerPort is the port of the first pod's LoadBalancer Service. As on k3s, these Services share the IPs of
// both nodes. They also share a floating IP.
const firstWhyBalancerPort = 18170

// whyFirewallSpecs returns the specs of the NodeFirewalls. An empty spec means that none exists.
func whyFirewallSpecs() []string {
	return []string{
		"",
		"{nodeSelector: {}, ingress: [{ports: [{port: 443}]}]}",
		"{nodeSelector: {}, ingress: [{ports: [{port: 18170, endPort: 18171}, {port: 18180}, {port: 18192}, {port: 30990, endPort: 30993, protocol: UDP}]}]}",
		"{nodeSelector: {matchLabels: {kubernetes.io/hostname: NEAR_NODE}}, ingress: [{from: [198.51.100.0/24]}, {from: [OUTSIDE/32], ports: [{port: 30990, endPort: 30992}]}]}",
		"{nodeSelector: {}, ingress: [{from: [OUTSIDE/32], to: [FLOATING/32]}, {to: [NEAR_IP/32], ports: [{port: 18170, endPort: 18199}]}]}",
	}
}

// whyGatewaySpecs returns the nodes and addresses of the EgressGateways. An empty spec means that none exists.
func whyGatewaySpecs() []string {
	return []string{
		"",
		"nodes: [NEAR_NODE], addresses: [SECONDARY]",
		"nodes: [NEAR_NODE, FAR_NODE], addresses: [FLOATING]",
		"nodes: [FAR_NODE], addresses: [FAR_IP]",
		"nodes: [FAR_NODE], addresses: [192.0.2.10]",
	}
}

// secondaryIP is an address of the near node that its Node does not list. floatingIP moves between both nodes.
func (w *whyComparison) secondaryIP() string { return sharedCluster.SpareAddresses(10)[0].String() }
func (w *whyComparison) floatingIP() string  { return sharedCluster.SpareAddresses(11)[0].String() }

func (w *whyComparison) expandEdge(text string) string {
	return strings.NewReplacer("NEAR_NODE", w.nearNode, "FAR_NODE", w.farNode, "NEAR_IP", w.addresses["node/"+w.nearNode], "FAR_IP", w.addresses["node/"+w.farNode],
		"OUTSIDE", w.outsideIP(), "SECONDARY", w.secondaryIP(), "FLOATING", w.floatingIP()).Replace(text)
}

func (w *whyComparison) deployEdge() {
	w.cli.WithNodeChange(1, w.expandEdge("ip address add SECONDARY/24 dev eth0"), w.expandEdge("ip address del SECONDARY/24 dev eth0"))
	w.moveFloatingIP(w.nearNode)
	w.Cleanup(func() {
		w.runShellIn("node/"+w.floatingHolder, w.expandEdge("ip address del FLOATING/32 dev eth0"))
		kubectl(context.Background(), w.T, "delete", "nodefirewall/why-drawn", "egressgateway/why-drawn", "--ignore-not-found")
		kubectl(context.Background(), w.T, "-n", "why", "delete", "services", "--all")
	})
	for i, name := range strings.Split(whyPodNames, "") {
		applyYAML(w.Context(), w.T, fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: lb-%[1]s, namespace: why}, spec: {type: LoadBalancer, allocateLoadBalancerNodePorts: false,
  externalTrafficPolicy: %[3]s, selector: {app: %[1]s}, ports: [{name: t, port: %[2]d, targetPort: 8080}, {name: u, protocol: UDP, port: %[2]d, targetPort: 8081}]}}`,
			name, firstWhyBalancerPort+i, []string{"Cluster", "Local"}[i%2]))
		kubectl(w.Context(), w.T, "-n", "why", "patch", "service", "lb-"+name, "--subresource=status", "-p",
			w.expandEdge(`{"status": {"loadBalancer": {"ingress": [{"ip": "NEAR_IP"}, {"ip": "FAR_IP"}, {"ip": "FLOATING"}]}}}`))
		for _, m := range sharedCluster.Members {
			w.checkRealConnection(whyScenario{name: "the Service is programmed", from: "node/" + m.Name, to: fmt.Sprint(w.floatingIP(), ":", firstWhyBalancerPort+i)})
		}
	}
}

// moveFloatingIP gives the floating IP to a node, and waits until the Nodes' annotations show that.
func (w *whyComparison) moveFloatingIP(to string) {
	if to == w.floatingHolder {
		return
	}
	for node, operation := range map[string]string{w.floatingHolder: "del", to: "add"} {
		if node != "" {
			w.runShellIn("node/"+node, w.expandEdge("ip address "+operation+" FLOATING/32 dev eth0"))
		}
	}
	w.floatingHolder = to
	for _, host := range []string{w.outsideIP(), "node/" + sharedCluster.Members[0].Name, "node/" + w.nearNode, "node/" + w.farNode} {
		w.runShellIn(host, "ip neighbor flush to "+w.floatingIP()) // in place of a gratuitous ARP
	}
	for _, node := range []string{w.nearNode, w.farNode} {
		w.cli.Await("the annotations follow the floating IP", func() error {
			if got := kubectl(w.Context(), w.T, "get", "node", node, "-o", `jsonpath={.metadata.annotations.kith\.network/secondary-addresses}`); strings.Contains(got, w.floatingIP()) != (node == to) {
				return fmt.Errorf("%s has %q", node, got)
			}
			return nil
		})
	}
}

// drawEdge applies a random NodeFirewall and EgressGateway, and may move the floating IP. It returns a description.
func (w *whyComparison) drawEdge() string {
	pick := func(all ...string) string { return w.expandEdge(all[w.random.IntN(len(all))]) }
	firewall, gateway := pick(whyFirewallSpecs()...), pick(whyGatewaySpecs()...)
	w.moveFloatingIP(pick(w.nearNode, w.farNode))
	if gateway != "" {
		gateway = fmt.Sprintf("{subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchExpressions: [{key: app, operator: In, values: [a, b, c]}]}}}, destinations: [0.0.0.0/0], %s}", gateway)
	}
	var enforced []string
	for kind, spec := range map[string]string{"NodeFirewall": firewall, "EgressGateway": gateway} {
		if spec == "" || kind == "NodeFirewall" { // admission refuses an update that drops from or ports
			kubectl(w.Context(), w.T, "delete", kind, "why-drawn", "--ignore-not-found")
		}
		if spec == "" {
			continue
		}
		applyYAML(w.Context(), w.T, fmt.Sprintf("apiVersion: kith.network/v1alpha1\nkind: %s\nmetadata: {name: why-drawn}\nspec: %s\n", kind, spec))
		enforced = append(enforced, kind+"/why-drawn")
	}
	if len(enforced) > 0 {
		kubectl(w.Context(), w.T, slices.Concat([]string{"wait", "--for=condition=Enforced", "--timeout=5m"}, enforced)...)
	}
	return fmt.Sprintf("floating IP on %s, firewall %s, gateway %s", w.floatingHolder, firewall, gateway)
}

// encryptNodes turns node encryption on.
func (w *whyComparison) encryptNodes() (undo func()) {
	config := kubectl(w.Context(), w.T, "-n", "kith-system", "get", "configmap/kith", "-o", `jsonpath={.data.kith\.yaml}`)
	w.cli.ReconfigureAgents(config + "\nencryptNodes: true\n")
	w.cli.AwaitKith("status", fixture.AnyExitCode, "6 of 6 also encrypt traffic to node IPs")
	return func() { w.cli.ReconfigureAgents(config) }
}
