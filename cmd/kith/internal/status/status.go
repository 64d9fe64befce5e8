// Package status summarizes and prints the agents' reports.
package status

import (
	"slices"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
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
func New(nodes []cluster.NodeStatus, now time.Time) Cluster {
	all := Cluster{Ready: len(nodes) > 0, Nodes: nodes, Problems: collectProblems(nodes, now)}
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
	p := Problem{Problem: problems.WithDefaults(agentapi.Problem{Code: problems.CodeConfigMapMissing, Object: "ConfigMap " + name, Detail: "it does not exist"})}
	for _, n := range c.Nodes {
		p.Nodes = append(p.Nodes, n.Node)
	}
	c.Healthy, c.Problems = false, slices.Insert(c.Problems, 0, p)
}
