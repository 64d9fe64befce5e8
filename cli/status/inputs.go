package status

import (
	"maps"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// AddComparison adds a problem for the nodes that are behind the API server, and for each resource that could not be
// read. It returns warnings for what was not compared because the user lacks a permission.
func (c *Cluster) AddComparison(result cluster.Comparison) (warnings []string) {
	nodesByResources := map[string][]string{}
	var forbidden []string
	for _, n := range c.Nodes {
		if resources := strings.Join(result.Behind[n.Node], ", "); resources != "" {
			nodesByResources[resources] = append(nodesByResources[resources], n.Node)
		}
	}
	for _, resource := range slices.Sorted(maps.Keys(result.Errors)) {
		if err := result.Errors[resource]; apierrors.IsForbidden(err) {
			forbidden = append(forbidden, resource)
		} else {
			c.AddFailedRead(resource, err)
		}
	}
	for _, resources := range slices.Sorted(maps.Keys(nodesByResources)) {
		c.addProblem(agentapi.Problem{
			Code: problems.CodeNodeBehind, Detail: "the node has not applied the API server's current " + resources,
		}, nodesByResources[resources])
	}
	if len(forbidden) > 0 {
		warnings = append(warnings, "you may not list and watch "+strings.Join(forbidden, ", ")+", so only the agents' own checks show that these are current")
	}
	return warnings
}

// AddFailedRead adds a problem of severity unknown: the nodes could not be compared with the named objects.
func (c *Cluster) AddFailedRead(objects string, err error) {
	c.addProblem(agentapi.Problem{
		Code: problems.CodeNodeBehind, Cause: agentapi.CauseCheckFailed, Detail: "cannot read the API server's " + objects + ": " + err.Error(),
		Effect: "The nodes may enforce outdated rules.", Remedy: "Run the command again.",
	}, c.nodeNames())
}

// CheckMeshIsCovered adds an error for each node that has tunnels but was not queried, as when the DaemonSet no longer
// selects it. c must hold the reports of all agents.
func (c *Cluster) CheckMeshIsCovered() {
	if len(c.Nodes) == 0 {
		c.addProblem(agentapi.Problem{
			Code: problems.CodeAgentUnavailable, Object: "DaemonSet kith", Detail: "it has no agent pod on any node",
			Effect: "Running pods keep outdated rules.", Remedy: "Check the DaemonSet's node selector, affinity and tolerations.",
		}, []string{})
	}
	queried, observers := map[string]bool{}, map[string][]string{}
	for _, n := range c.Nodes {
		queried[n.Node] = true
	}
	for _, n := range c.Nodes {
		if !n.Ready() {
			continue
		}
		for _, peer := range n.Report.Peers {
			if !queried[peer.Node] {
				observers[peer.Node] = append(observers[peer.Node], n.Node)
			}
		}
	}
	for _, node := range slices.Backward(slices.Sorted(maps.Keys(observers))) {
		c.addProblem(agentapi.Problem{
			Code: problems.CodeAgentUnavailable, Object: "node " + node, Detail: "it is part of the mesh, but has no agent pod",
			Effect: "Its pods keep running with outdated rules.",
			Remedy: "Check that the DaemonSet kith selects the node and tolerates its taints. To remove the node from the mesh, drain it and delete its Node.",
		}, observers[node])
	}
}
