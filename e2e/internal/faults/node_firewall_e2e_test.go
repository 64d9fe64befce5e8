//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// baseFirewall lets only this machine manage the cluster, and opens publicPort. Its last argument is a CIDR that no
// flow uses.
const baseFirewall = `
apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: base}
spec:
  nodeSelector: {}
  management: {from: [%s/32]}
  ingress: [{ports: [{port: %d, protocol: UDP}]}, {from: [%s]}]
`

const extraFirewall = `
apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: %[1]s}
spec:
  nodeSelector: {matchLabels: {kubernetes.io/hostname: %[1]s}}
  ingress: [{ports: [{port: %[2]d, protocol: UDP}]}]
`

const nodePortService = `
apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: default}
spec:
  type: NodePort
  selector: {role: untrusted, node: %[1]s}
  ports: [{port: %[2]d, nodePort: %[3]d, protocol: UDP}]
`

// The firewall denies closedPort on every node, and toggledPort except while an action allows it.
const closedPort, toggledPort, firstNodePort = trustedPort, networkPolicyPort, 30000

// addInboundFlows adds the flows from the external host to each node that it can reach.
func (c *testCluster) addInboundFlows() (err error) {
	for _, n := range c.nodes {
		if n.kind == behindNAT {
			continue
		}
		c.traffic.addFlow(allowed, udp, c.outside, n.hostNetwork, publicPort)
		c.traffic.addFlow(denied, udp, c.outside, n.hostNetwork, closedPort)
		c.traffic.addFlow(denied, udp, c.outside, n.hostNetwork, toggledPort)
		// This flow is denied because the firewall matches the NodePort, and allows only the number of the pod's port.
		c.traffic.addFlow(denied, udp, c.outside, n.untrustedPod, publicPort)
		c.traffic.findUDPFlow(c.outside, n.untrustedPod, publicPort).nodePort = netip.AddrPortFrom(n.ip, uint16(firstNodePort+n.index))
		err = errors.Join(err, c.applyStep(fmt.Sprintf(nodePortService, n.name, publicPort, firstNodePort+n.index))())
	}
	return err
}

func (c *testCluster) applyBaseFirewall(unusedCIDR string) func() error {
	return c.applyStep(fmt.Sprintf(baseFirewall, c.cluster.MachineAddresses()[0], publicPort, unusedCIDR))
}

// startFirewall applies baseFirewall, and confirms it with the digest in its condition.
func (c *testCluster) startFirewall() error {
	return runUntilError(c.applyBaseFirewall("192.0.2.0/24"), func() error {
		return c.awaitEvery(time.Second, "the firewall is confirmed", func() error {
			message, err := c.cluster.Kubectl(c.ctx, "get", "nodefirewall", "base", "-o", `jsonpath={.status.conditions[?(@.reason=="Unconfirmed")].message}`)
			if _, command, found := strings.Cut(message, "kubectl "); found {
				return c.kubectlStep(strings.Fields(command)...)()
			}
			return errors.Join(errors.New("no condition has the digest"), err)
		})
	}, c.kubectlStep("wait", "--for=condition=ManagementRestricted", "nodefirewall/base"))
}

func editNodeFirewall(f *runningFault) (func() error, error) {
	return f.applyBaseFirewall("192.0.2.0/24"), f.applyBaseFirewall("192.0.2.0/25")()
}

func addNodeFirewall(f *runningFault) (func() error, error) {
	return f.temporarilyAllow(f.traffic.findUDPFlow(f.outside, f.target.hostNetwork, toggledPort),
		f.applyStep(fmt.Sprintf(extraFirewall, f.target.name, toggledPort)), f.kubectlStep("delete", "--ignore-not-found", "--wait=false", "nodefirewall", f.target.name))
}

// isInbound reports whether the flow comes from the external host.
func (f *flow) isInbound() bool { return f.from.node.kind == externalHost }

// beforeFirewall reports whether a packet from the external host was for a process of a rebooted node whose agent was
// not ready yet. The manual documents that gap. Traffic to pods has no such gap.
func (h *roundHistory) beforeFirewall(p probe) bool {
	return p.flow.isInbound() && slices.ContainsFunc(h.faults, func(f faultRecord) bool { return p.flow.to == f.target.hostNetwork && f.isBooting(p.sent) })
}

// findLostNodes describes the nodes that do not become Ready, or cannot open a new connection to the API server.
func (c *testCluster) findLostNodes() (lost []string) {
	for _, n := range c.nodes {
		err := c.await(n.name+" reaches the API server", func() error {
			return nsenter.Path(n.netnsPath(), func() error {
				conn, err := net.DialTimeout("tcp4", netip.AddrPortFrom(c.nodes[0].ip, 6443).String(), tcpTimeout)
				if err == nil {
					closeWithReset(conn)
				}
				return err
			})
		})
		if err = errors.Join(err, c.kubectlStep("wait", "--for=condition=Ready", "node/"+n.name)()); err != nil {
			lost = append(lost, err.Error())
		}
	}
	return lost
}
