// Package status summarizes and prints the agents' reports.
package status

import "github.com/kithnet/kith/cmd/kith/internal/cluster"

// Cluster is the status of all nodes: what `kith status -o json` prints.
type Cluster struct {
	// Ready is true if every node is.
	Ready bool                 `json:"ready"`
	Nodes []cluster.NodeStatus `json:"nodes"`
}

// New summarizes the nodes' reports.
func New(nodes []cluster.NodeStatus) Cluster {
	all := Cluster{Ready: len(nodes) > 0, Nodes: nodes}
	for _, n := range nodes {
		all.Ready = all.Ready && n.Ready()
	}
	return all
}
