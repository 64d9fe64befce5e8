// Package preflight checks whether Kith can run in a cluster, for `kith preflight`, `install` and `migrate`.
//
// Run gathers facts from the API server and from a temporary pod on each node, and evaluates them without further I/O.
// A check that could not run is reported as a problem.
package preflight

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/phrase"
)

// Options describe the installation to check.
type Options struct {
	Image nodepod.Image
	// Config is the text of the agent's configuration file.
	Config string
	// Timeout applies to each node's pod.
	Timeout time.Duration
	// Progress, if not nil, is told what a long wait is waiting for.
	Progress io.Writer
}

// Problem is a failed check, together with the nodes on which it failed.
type Problem struct {
	agentapi.Problem
	Nodes []string `json:"nodes,omitempty"`
}

// Plugin is another CNI plugin that provides the pod network.
type Plugin struct {
	Name string `json:"name"`
	// Interfaces carry the plugin's traffic between nodes. The list is empty if a live migration is impossible.
	Interfaces []string `json:"interfaces,omitempty"`
}

// Report is the result of the checks.
type Report struct {
	// Passed is true if no problem is an error.
	Passed   bool      `json:"passed"`
	Nodes    int       `json:"nodes"`
	Previous *Plugin   `json:"previous,omitempty"`
	Problems []Problem `json:"problems"`
}

// Run checks the cluster. It deletes its temporary pods before it returns.
func Run(ctx context.Context, client *cluster.Client, o Options) (Report, error) {
	cfg, err := config.Parse("kith.yaml", []byte(o.Config))
	if err != nil {
		return Report{}, err
	}
	s := &clusterFacts{cfg: cfg, started: time.Now()}
	if err := s.readCluster(ctx, client); err != nil {
		return Report{}, err
	}
	if err := s.inspectNodes(ctx, client, o); err != nil {
		return Report{}, err
	}
	return s.evaluate(), nil
}

// Without returns a copy of the report that omits the problems with the given code.
func (r Report) Without(code agentapi.Code) Report {
	r.Problems = slices.DeleteFunc(slices.Clone(r.Problems), func(p Problem) bool { return p.Code == code })
	r.Passed = r.errorCount() == 0
	return r
}

// AsWarning returns a copy of the report in which the problems with the given code are warnings.
func (r Report) AsWarning(code agentapi.Code) Report {
	r.Problems = slices.Clone(r.Problems)
	for i, p := range r.Problems {
		if p.Code == code {
			r.Problems[i].Severity = agentapi.SeverityWarning
		}
	}
	r.Passed = r.errorCount() == 0
	return r
}

func (r Report) errorCount() (n int) {
	for _, p := range r.Problems {
		if p.Severity == agentapi.SeverityError {
			n++
		}
	}
	return n
}

// Print writes the problems and a summary.
func (r Report) Print(w io.Writer) {
	for _, p := range r.Problems {
		fmt.Fprintf(w, "%s %s: %s\n", p.Severity, p.Code, p.Detail)
		if len(p.Nodes) > 0 {
			fmt.Fprintf(w, "  Nodes:  %s\n", output.Abbreviate(p.Nodes))
		}
		fmt.Fprintf(w, "  Remedy: %s\n\n", p.Remedy)
	}
	fmt.Fprintf(w, "Preflight checked %s: %s, %s.\n", phrase.Count(r.Nodes, "node"), phrase.Count(r.errorCount(), "error"), phrase.Count(len(r.Problems)-r.errorCount(), "warning"))
}

// findings maps each problem to the nodes that it affects.
type findings map[agentapi.Problem][]string

// add records a problem on the given node, or a cluster-wide problem if node is "".
func (f findings) add(severity agentapi.Severity, code agentapi.Code, node, detail, remedy string) {
	p := agentapi.Problem{Code: code, Severity: severity, Detail: detail, Remedy: remedy}
	nodes := f[p]
	if node != "" && !slices.Contains(nodes, node) {
		nodes = append(nodes, node)
	}
	f[p] = nodes
}

func (f findings) addError(code agentapi.Code, node, detail, remedy string) {
	f.add(agentapi.SeverityError, code, node, detail, remedy)
}

func (f findings) addWarning(code agentapi.Code, node, detail, remedy string) {
	f.add(agentapi.SeverityWarning, code, node, detail, remedy)
}

// sorted returns the problems ordered by severity (errors first), code and text.
func (f findings) sorted() []Problem {
	all := []Problem{}
	for p, nodes := range f {
		all = append(all, Problem{p, nodes})
	}
	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Severity, b.Severity), cmp.Compare(a.Code, b.Code), cmp.Compare(a.String(), b.String()))
	})
	return all
}
