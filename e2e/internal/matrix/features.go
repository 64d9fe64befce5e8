package matrix

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// The NodeFirewall allows the NodePort openPortBase+i and denies closedPortBase+i. Both lead to the pod of node i.
	openPortBase, closedPortBase = 30010, 30020
	// externalPort is the port of the external host's HTTP server, which responds with the client's address.
	externalPort = 8080
)

// perNodeManifests has a pod with two NodePorts, and an EgressGateway that sends the pod's traffic through another node.
// The pod must not be evicted, because a guest on a busy host can take more than five minutes to reboot.
const perNodeManifests = `
apiVersion: v1
kind: Pod
metadata: {name: matrix-%[1]d, namespace: default, labels: {app: matrix-%[1]d}}
spec:
  nodeName: %[2]s
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  tolerations: [{key: node.kubernetes.io/not-ready, operator: Exists}, {key: node.kubernetes.io/unreachable, operator: Exists}]
  containers: [{name: web, image: %[3]q, command: [httpd, -f, -h, /etc]}]
---
apiVersion: v1
kind: Service
metadata: {name: matrix-%[1]d, namespace: default}
spec:
  type: NodePort
  ipFamilyPolicy: PreferDualStack
  selector: {app: matrix-%[1]d}
  ports: [{name: open, port: 80, nodePort: %[4]d}, {name: closed, port: 81, targetPort: 80, nodePort: %[5]d}]
---
apiVersion: kith.network/v1alpha1
kind: EgressGateway
metadata: {name: matrix-%[1]d}
spec:
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: matrix-%[1]d}}}}
  destinations: %[6]s
  nodes: [%[7]s]
  addresses: %[8]s
---
`

const nodeFirewall = `
apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: matrix}
spec: {nodeSelector: {}, ingress: [{ports: [{port: %d}, {port: %d}]}]}
`

// externalIPs returns the external host's IPs for the pod of one node. Each pod has its own, because EgressGateways with
// different nodes cannot share a destination.
func externalIPs(c *fixture.Cluster, node int) []netip.Addr { return c.SpareAddresses(30 + node) }

// applyFeatures makes each of the first two nodes the gateway of the other, so that nodes with different software have
// both roles. It also applies the firewall.
func applyFeatures(c *fixture.Cluster) {
	list := func(values any) []byte {
		text, err := json.Marshal(values)
		c.Must(err)
		return text
	}
	var all strings.Builder
	for i := range 2 {
		var destinations []netip.Prefix
		for _, ip := range externalIPs(c, i) {
			_, err := c.OutsideRun(c.T.Context(), "ip", "address", "add", ip.String(), "dev", "eth0", "preferred_lft", "0")
			c.Must(err)
			destinations = append(destinations, netip.PrefixFrom(ip, ip.BitLen()))
		}
		gateway := c.Members[1-i]
		fmt.Fprintf(&all, perNodeManifests, i, c.NodeName(i), artifacts.BusyboxImage, openPortBase+i, closedPortBase+i,
			list(destinations), gateway.Name, list(gateway.Addresses))
	}
	c.MustApply(all.String() + fmt.Sprintf(nodeFirewall, openPortBase, openPortBase+1))
}

// AwaitFeatures waits until the scenario's gateways and its firewall act on traffic, on both nodes and in each IP
// family. An environment with several disturbances calls it between them.
func AwaitFeatures(c *fixture.Cluster) {
	c.T.Helper()
	c.MustKubectl("wait", timeoutFlag(c), "--for=condition=Enforced", "egressgateway/matrix-0", "egressgateway/matrix-1", "nodefirewall/matrix")
	for i := range 2 {
		for family, ip := range c.Members[i].Addresses {
			c.Await(fmt.Sprint("the firewall filters the NodePorts of ", ip), func() error { return checkFirewall(c, i, ip) })
			c.Await(fmt.Sprint("the other node's pod leaves from ", ip), func() error { return checkSource(c, 1-i, externalIPs(c, 1-i)[family], ip) })
		}
	}
}

func httpURL(ip netip.Addr, port int) string {
	return fmt.Sprintf("http://%s/hostname", netip.AddrPortFrom(ip, uint16(port)))
}

func getFromPod(c *fixture.Cluster, node int, url string) (string, error) {
	return c.Kubectl(c.T.Context(), "exec", fmt.Sprint("matrix-", node), "--", "timeout", "10", "wget", "-qO-", url)
}

func checkSource(c *fixture.Cluster, node int, server, want netip.Addr) error {
	out, err := getFromPod(c, node, httpURL(server, externalPort))
	if got, _ := netip.ParseAddrPort(out); got.Addr() != want {
		return fmt.Errorf("the external host saw %q (%v), want %s", out, err, want)
	}
	return nil
}

// checkFirewall connects to the NodePorts on one IP of a node. A pod must reach the closed port, which shows that the
// port is served.
func checkFirewall(c *fixture.Cluster, node int, ip netip.Addr) error {
	getFromOutside := func(port int, seconds string) error {
		if _, err := c.OutsideRun(c.T.Context(), "curl", "-fgsS", "--noproxy", "*", "-m", seconds, httpURL(ip, port)); err != nil {
			return fmt.Errorf("connect from the external host to port %d: %w", port, err)
		}
		return nil
	}
	if err := errors.Join(getFromOutside(openPortBase, "5"), getFromOutside(openPortBase+1, "5")); err != nil {
		return err
	}
	if _, err := getFromPod(c, 1-node, httpURL(ip, closedPortBase+node)); err != nil {
		return err
	}
	if getFromOutside(closedPortBase+node, "1") == nil {
		return fmt.Errorf("the external host reached port %d", closedPortBase+node)
	}
	return nil
}
