package preflight

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

// maxProbedPeersPerNode is the number of peers in its site that each node probes, and also the number of hubs. It keeps
// the total number of probes linear in the size of the cluster.
const maxProbedPeersPerNode = 8

const firewallRemedy = "Check that host firewalls and security groups allow the WireGuard and gossip ports in docs/install/requirements.md."

// probePorts starts a responder on each node that has free ports, and then lets the nodes probe each other.
func (c *clusterFacts) probePorts(ctx context.Context, runner *nodepod.Runner) {
	if len(c.nodes) < 2 {
		return
	}
	c.forEachSupportedNode(ctx, func(n *node) {
		if n.canProbe() && len(n.facts.ListeningPorts) > 0 {
			pod, err := runner.StartResponder(ctx, n.Name, n.facts.ListeningPorts)
			n.responderPod = pod
			n.noteProbeError(err)
		}
	})
	peers := map[*node][]nodetask.Peer{}
	for i, n := range c.nodes {
		peers[n] = c.peersToProbe(i)
	}
	c.forEachSupportedNode(ctx, func(n *node) {
		if len(peers[n]) > 0 {
			_, err := runner.Run(ctx, n.Name, nodetask.ProbePeers, nodetask.Request{Peers: peers[n]}, &n.probeResults)
			n.noteProbeError(err)
		}
	})
	// Check that the responders still run. A failed probe to a stopped responder says nothing about firewalls.
	c.forEachSupportedNode(ctx, func(n *node) {
		if n.responderPod != "" {
			if err := runner.CheckRunning(ctx, n.responderPod); err != nil {
				n.responderPod = ""
				n.noteProbeError(err)
			}
		}
	})
}

func (n *node) noteProbeError(err error) {
	if errors.Is(err, nodepod.ErrNodeUnreachable) {
		n.inspectErr, n.responderPod = err, ""
	} else if err != nil {
		n.probeErr = err
	}
}

func (n *node) canProbe() bool {
	return n.facts != nil && n.facts.UnderlayError == "" && n.inspectErr == nil
}

func (n *node) isInSiteOf(other *node) bool {
	return n.Labels[overlay.SiteLabel] == other.Labels[overlay.SiteLabel]
}

// peersToProbe returns what the node with index i should probe: the next responding nodes of its site in name order,
// and the public endpoints of hubs in other sites. It omits the other nodes of other sites, which may be behind NAT.
func (c *clusterFacts) peersToProbe(i int) []nodetask.Peer {
	n := c.nodes[i]
	if !n.canProbe() {
		return nil
	}
	var neighbors, hubs []nodetask.Peer
	for _, other := range slices.Concat(c.nodes[i+1:], c.nodes[:i]) {
		switch {
		case other.responderPod == "":
		case n.isInSiteOf(other) && len(neighbors) < maxProbedPeersPerNode:
			peer := nodetask.Peer{Node: other.Name, Address: other.facts.Underlay, Ports: other.facts.ListeningPorts, MTU: min(c.underlayMTU(n), c.underlayMTU(other))}
			if n.facts.Underlay.Is4() == peer.Address.Is4() {
				peer.Source = n.facts.Underlay
			}
			neighbors = append(neighbors, peer)
		case !n.isInSiteOf(other) && other.Endpoint != "" && len(hubs) < maxProbedPeersPerNode:
			if peer := c.hubPeer(other); len(peer.Ports) > 0 {
				hubs = append(hubs, peer)
			}
		}
	}
	return append(neighbors, hubs...)
}

// hubPeer returns the public address and ports of a hub's free WireGuard ports. It has no ports if the hub's endpoint
// is invalid.
func (c *clusterFacts) hubPeer(hub *node) nodetask.Peer {
	endpoint, err := overlay.ParseEndpoint(hub.Endpoint, c.cfg.WireGuard.Port)
	peer := nodetask.Peer{Node: hub.Name, Address: endpoint.Addr()}
	for _, p := range hub.facts.ListeningPorts {
		if err == nil && p.Setting == "wireguard.port" {
			p.Number = endpoint.Port() + (p.Number - c.cfg.WireGuard.Port)
			peer.Ports = append(peer.Ports, p)
		}
	}
	return peer
}

// underlayMTU returns the size of the largest packet that the agent would send on the node network.
func (c *clusterFacts) underlayMTU(n *node) int {
	if configured := c.cfg.Underlay.MTU; configured > 0 {
		return min(configured, n.facts.MTU)
	}
	return n.facts.MTU
}

// checkPorts reports the node's busy ports, and the results of its probes.
func (c *clusterFacts) checkPorts(f findings, n *node) {
	for _, p := range n.facts.BusyPorts {
		remedy := fmt.Sprintf("Find it with \"ss -lntup\" and stop it, or change %s.", p.Setting)
		if p.Error != "" {
			f.addError(problems.PreflightPortInUse, n.Name, "cannot bind "+portName(p)+": "+p.Error, "Correct that error, or change "+p.Setting+".")
		} else if n.hasAgent && (c.configChanged.IsZero() || c.configChanged.After(n.agentCreated)) {
			// This is only a warning, because an error would block the return to the previous configuration after an
			// interrupted change.
			f.addWarning(problems.PreflightPortInUse, n.Name, "another process, or an agent with an earlier configuration, uses "+portName(p), "If it is not kith-agent: "+remedy)
		} else {
			f.addError(problems.PreflightPortInUse, n.Name, "another process uses "+portName(p), remedy)
		}
	}
	if n.probeErr != nil {
		f.addWarning(problems.PreflightPortsUnchecked, n.Name, "the port probes could not run: "+joinErrorLines(n.probeErr), firewallRemedy)
	}
	c.checkProbeResults(f, n)
}

func (c *clusterFacts) checkProbeResults(f findings, n *node) {
	var hubPaths []nodetask.Path
	for _, path := range n.probeResults {
		i := slices.IndexFunc(c.nodes, func(other *node) bool { return other.Name == path.Node })
		switch {
		case i < 0 || c.nodes[i].responderPod == "":
		case c.isSharedNodeIP(c.nodes[i].facts.Underlay): // checkPodCIDRs reports the cause
		case path.Tunneled:
			f.addWarning(problems.PreflightPortsUnchecked, n.Name, "the new ports were not probed where traffic between nodes uses Kith's tunnel (encryptNodes or sites)", firewallRemedy)
		case n.isInSiteOf(c.nodes[i]):
			checkNeighborPath(f, n, path)
		default:
			hubPaths = append(hubPaths, path)
		}
	}
	add := f.addError
	if slices.ContainsFunc(hubPaths, func(p nodetask.Path) bool { return len(p.BlockedPorts) == 0 }) {
		add = f.addWarning // one hub is enough to join the mesh
	}
	for _, path := range hubPaths {
		for _, p := range path.BlockedPorts {
			detail, remedy := describeBlockedPort(path, p, "hub", "Allow the port from all sites.")
			add(problems.PreflightPortBlocked, n.Name, detail, remedy+" Check the hub's annotation "+overlay.EndpointAnnotation+".")
		}
	}
}

// isSharedNodeIP reports whether ip is the InternalIP of several Nodes.
func (c *clusterFacts) isSharedNodeIP(ip netip.Addr) bool {
	hasIP := func(n *node) bool { return slices.Contains(n.InternalIPs, ip) }
	return slices.ContainsFunc(c.nodes[slices.IndexFunc(c.nodes, hasIP)+1:], hasIP)
}

// describeBlockedPort returns what the probe of a port saw, and the remedy. role is "node" or "hub".
func describeBlockedPort(path nodetask.Path, p nodetask.Port, role, remedyForFirewall string) (detail, remedy string) {
	detail = strings.TrimSuffix(fmt.Sprintf("%s of %s %s is unreachable from these nodes: %s", portName(p), role, path.Node, p.Error), ": ")
	if path.NoRoute {
		return detail, "Add a route to that " + role + "'s IP."
	}
	return detail, remedyForFirewall
}

func checkNeighborPath(f findings, n *node, path nodetask.Path) {
	for _, p := range path.BlockedPorts {
		detail, remedy := describeBlockedPort(path, p, "node", "Allow the port between all nodes, in host firewalls and security groups.")
		f.addError(problems.PreflightPortBlocked, n.Name, detail, remedy+" Nodes that NAT separates need different "+overlay.SiteLabel+" labels.")
	}
	if path.LostMTU > 0 {
		f.addWarning(problems.PreflightMTU, n.Name, fmt.Sprintf("packets of %d bytes from these nodes do not reach node %s", path.LostMTU, path.Node),
			"Correct the network's MTU, or set underlay.mtu. Otherwise large packets are lost until Kith has discovered the path MTU.")
	}
}

func portName(p nodetask.Port) string {
	return fmt.Sprintf("%s port %d", strings.ToUpper(p.Protocol), p.Number)
}
