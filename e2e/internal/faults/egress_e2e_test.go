//go:build e2e

package faults

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// gatewayKinds are the nodes that the EgressGateway lists: all that are directly on the underlay.
const gatewayKinds = controlPlane | publicNode

// egressGateway selects the untrusted pods. Its last argument is an exception that no flow uses.
const egressGateway = `
apiVersion: kith.network/v1alpha1
kind: EgressGateway
metadata: {name: untrusted}
spec:
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: untrusted}}}}
  destinations: [0.0.0.0/0]
  nodes: [%s]
  addresses: [%s]
  except: [%s]
`

func (c *testCluster) egressIPs() (all []netip.Addr) {
	for _, n := range c.nodes {
		if n.egressIP.IsValid() {
			all = append(all, n.egressIP)
		}
	}
	return all
}

func (c *testCluster) applyEgressGateway(except string) func() error {
	var names, addresses []string
	for _, n := range slices.Backward(c.nodes) {
		if n.egressIP.IsValid() {
			names, addresses = append(names, n.name), append(addresses, n.egressIP.String())
		}
	}
	return c.applyStep(fmt.Sprintf(egressGateway, strings.Join(names, ", "), strings.Join(addresses, ", "), except))
}

// startEgressGateway adds the flows from the untrusted pods to the external host. It must run before the pods start.
func (c *testCluster) startEgressGateway(cluster *fixture.Cluster) {
	host := newNode(len(c.nodes), "outside", externalHost)
	host.ip, c.outside = cluster.OutsideAddresses()[0], host.hostNetwork
	c.sources = cluster.LogSources(publicPort)
	cluster.Must(c.traffic.attach(c.outside, cluster.OutsideNetns(), host.ip))
	cluster.T.Cleanup(func() { c.traffic.detach(c.outside) })
	for _, n := range c.nodes {
		c.traffic.addFlow(allowed, udp, n.untrustedPod, c.outside, publicPort)
		c.traffic.addFlow(allowed, tcp, n.untrustedPod, c.outside, publicPort)
	}
	cluster.Must(c.applyEgressGateway("192.0.2.0/24")())
}

func editEgressGateway(f *runningFault) (func() error, error) {
	return f.applyEgressGateway("192.0.2.0/24"), f.applyEgressGateway("192.0.2.0/25")()
}

// isEgress reports whether the flow leaves the cluster through an egress gateway.
func (f *flow) isEgress() bool { return f.to.node.kind == externalHost }

// leavesThrough reports whether f is an egress flow that starts on n, or may use n as its gateway.
func leavesThrough(n *node, f *flow) bool { return f.isEgress() && f.hasEndpointOn(n) }
