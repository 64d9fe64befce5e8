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
	// Says is a one-line summary of what was observed.
	Says     string    `json:"says"`
	Failures []Failure `json:"failures,omitempty"`
	// Because is the explanation that `kith why` gives for the first failure. Next is a command to run for further
	// diagnosis.
	Because string `json:"because,omitempty"`
	Next    string `json:"next,omitempty"`

	connections int // number of connections tested
}

// Failure describes one failed connection, or one node that failed a check.
type Failure struct {
	From    string `json:"from,omitempty"`
	To      string `json:"to,omitempty"`
	Address string `json:"address,omitempty"`
	Seen    string `json:"seen"`
}

// Report holds the results of all checks of a test run.
type Report struct {
	Passed  bool          `json:"passed"`
	Nodes   []string      `json:"nodes"`
	Began   time.Time     `json:"began"`
	Took    time.Duration `json:"tookNanoseconds"`
	Results []Result      `json:"results"`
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
func evaluateCheck(c Check, replies []echo.Reply) (r Result, first Way) {
	r = Result{Check: c.Name, Title: c.Title, Outcome: Passed, Says: phrase.Count(len(c.Ways), "connection"), connections: len(c.Ways)}
	if len(c.Ways) == 0 {
		r.Outcome, r.Says = NotRun, c.NotRun
		return r, first
	}
	for i, w := range c.Ways {
		mismatch := w.Wrong(replies[i])
		if mismatch == "" {
			continue
		}
		if len(r.Failures) == 0 {
			first = w
		}
		r.Failures = append(r.Failures, Failure{From: w.From, To: w.To, Address: w.Question.Address, Seen: mismatch})
	}
	if len(r.Failures) > 0 {
		r.Outcome, r.Next = Failed, diagnosticCommand(c.Name)
		r.Says = fmt.Sprintf("%d of %s failed", len(r.Failures), phrase.Count(len(c.Ways), "connection"))
	}
	return r, first
}
