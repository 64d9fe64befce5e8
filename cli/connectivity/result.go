package connectivity

import (
	"fmt"
	"time"

	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/internal/phrase"
)

// Outcome is the result of a check, such as passed or failed.
type Outcome string

// The outcomes of a check. Measured is informational, and counts as neither passed nor failed.
const (
	Passed   Outcome = "passed"
	Failed   Outcome = "failed"
	NotRun   Outcome = "not run"
	Measured Outcome = "measured"
)

// Result is the outcome of one check, with its details.
type Result struct {
	Check   string  `json:"check"`
	Title   string  `json:"title"`
	Outcome Outcome `json:"outcome"`
	// Summary says in one line what was observed.
	Summary  string    `json:"says"`
	Failures []Failure `json:"failures,omitempty"`
	// Explanation is what `kith why` says about the first failure. NextCommand is a command to run for further
	// diagnosis.
	Explanation string `json:"because,omitempty"`
	NextCommand string `json:"next,omitempty"`

	connections int // number of connections tested
}

// Failure describes one failed connection, or one node that failed a check.
type Failure struct {
	From     string `json:"from,omitempty"`
	To       string `json:"to,omitempty"`
	Address  string `json:"address,omitempty"`
	Observed string `json:"seen"`
}

// Report holds the results of all checks of a test run.
type Report struct {
	Passed   bool          `json:"passed"`
	Nodes    []string      `json:"nodes"`
	Started  time.Time     `json:"began"`
	Duration time.Duration `json:"tookNanoseconds"`
	Results  []Result      `json:"results"`
}

// Count returns the number of checks with outcome o.
func (r Report) Count(o Outcome) int {
	n := 0
	for _, result := range r.Results {
		if result.Outcome == o {
			n++
		}
	}
	return n
}

// diagnosticCommand returns the command that helps to diagnose a failure of the named check.
func diagnosticCommand(check string) string {
	switch check {
	case Agents, Start, Policy, PodsToNodes, NodeTraffic:
		return "kith status"
	case Pods, MTU, Tunnel:
		return "kith status --matrix"
	case ClusterIP, Hairpin, NodePort:
		return "kubectl -n kube-system logs -l k8s-app=kube-proxy --prefix"
	case DNS:
		return "kubectl -n kube-system get pods,endpointslices -l k8s-app=kube-dns -o wide"
	}
	return "kith flows --denied --include-tests"
}

// evaluateCheck compares the replies with those that the check expects. It returns the result and the first failed
// connection.
func evaluateCheck(c check, replies []echo.Reply) (r Result, first connection) {
	r = Result{Check: c.Name, Title: c.Title, Outcome: Passed, Summary: phrase.Count(len(c.Connections), "connection"), connections: len(c.Connections)}
	if len(c.Connections) == 0 {
		r.Outcome, r.Summary = NotRun, c.SkipReason
		return r, first
	}
	for i, conn := range c.Connections {
		mismatch := conn.mismatch(replies[i])
		if mismatch == "" {
			continue
		}
		if len(r.Failures) == 0 {
			first = conn
		}
		r.Failures = append(r.Failures, Failure{From: conn.From, To: conn.To, Address: conn.Request.Address, Observed: mismatch})
	}
	if len(r.Failures) > 0 {
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(c.Name)
		r.Summary = fmt.Sprintf("%d of %s failed", len(r.Failures), phrase.Count(len(c.Connections), "connection"))
	}
	return r, first
}
