package status

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
)

// Versions holds the versions of the CLI and of the agents.
type Versions struct {
	Client string         `json:"client"`
	Agents []AgentVersion `json:"agents,omitempty"`
}

// AgentVersion holds the version of a node's agent, or the error that prevented reading it.
type AgentVersion struct {
	Node    string `json:"node"`
	Version string `json:"version,omitempty"`
	Error   string `json:"error,omitempty"`
}

// VersionsOf returns the version of each node's agent.
func VersionsOf(nodes []cluster.NodeStatus) (out []AgentVersion) {
	for _, n := range nodes {
		v := AgentVersion{Node: n.Node, Error: n.Error}
		if n.Report != nil {
			v.Version = n.Report.Version
		}
		out = append(out, v)
	}
	return out
}

// Write writes the versions to w in the given output format.
func (v Versions) Write(w io.Writer, format output.Format) error {
	if format.Structured() {
		return format.Write(w, v)
	}
	return output.Buffered(w, v.Print)
}

// Print writes a line for each version, with the nodes that run it.
func (v Versions) Print(w io.Writer) error {
	nodes := map[string][]string{}
	for _, a := range v.Agents {
		if a.Error == "" {
			nodes[a.Version] = append(nodes[a.Version], a.Node)
		}
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "PROGRAM", "VERSION", "NODES")
	printRow(t, "kith", v.Client, "-")
	for _, v := range slices.Sorted(maps.Keys(nodes)) {
		printRow(t, "agent", v, output.Abbreviate(nodes[v]))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	var unresponsive strings.Builder
	for _, a := range v.Agents {
		if a.Error != "" {
			fmt.Fprintf(&unresponsive, "\n%s is not responding: %s", a.Node, a.Error)
		}
	}
	if unresponsive.Len() > 0 {
		fmt.Fprintln(w, unresponsive.String())
	}
	return nil
}
