// Package status summarizes and prints the agents' reports.
package status

import (
	"cmp"
	"slices"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// Cluster is the status of all nodes, as printed by `kith status -o json`.
type Cluster struct {
	// Ready is true if every node is ready.
	Ready bool                 `json:"ready"`
	Nodes []cluster.NodeStatus `json:"nodes"`
	// Healthy is true if every node is ready and no problem is an error or unknown.
	Healthy  bool      `json:"healthy"`
	Problems []Problem `json:"problems"`
}

// New summarizes the nodes' reports.
func New(nodes []cluster.NodeStatus) Cluster {
	all := Cluster{Ready: len(nodes) > 0, Nodes: nodes, Problems: collectProblems(nodes)}
	for _, n := range nodes {
		all.Ready = all.Ready && n.Ready()
	}
	all.Healthy = all.Ready && !slices.ContainsFunc(all.Problems, func(p Problem) bool {
		return p.Severity == agentapi.SeverityError || p.Severity == agentapi.SeverityUnknown
	})
	return all
}

// AddMissingConfigMap adds the error that the agents' ConfigMap, given as NAMESPACE/NAME, does not exist.
func (c *Cluster) AddMissingConfigMap(name string) {
	c.addProblem(agentapi.Problem{Code: problems.CodeConfigMapMissing, Object: "ConfigMap " + name, Detail: "it does not exist"}, c.nodeNames())
}

// addProblem inserts a problem before the others of its severity.
func (c *Cluster) addProblem(p agentapi.Problem, nodes []string) {
	p = problems.WithDefaults(p)
	first, _ := slices.BinarySearchFunc(c.Problems, p.Severity, func(other Problem, s agentapi.Severity) int { return cmp.Compare(other.Severity, s) })
	c.Problems = slices.Insert(c.Problems, first, Problem{p, nodes})
	c.Healthy = c.Healthy && p.Severity == agentapi.SeverityWarning
}

func (c *Cluster) nodeNames() (names []string) {
	for _, n := range c.Nodes {
		names = append(names, n.Node)
	}
	return names
}
