package connectivity

import (
	"fmt"
	"time"

	"github.com/kithnet/kith/cmd/kith/connectivity/echo"
)

// Outcome is how a check ended.
type Outcome string

// The outcomes. Measured is neither good nor bad.
const (
	Passed   Outcome = "passed"
	Failed   Outcome = "failed"
	NotRun   Outcome = "not run"
	Measured Outcome = "measured"
)

// Result is what a check found.
type Result struct {
	Check   string  `json:"check"`
	Title   string  `json:"title"`
	Outcome Outcome `json:"outcome"`
	// Says is what was seen.
	Says     string    `json:"says"`
	Failures []Failure `json:"failures,omitempty"`
	// Because is what `kith why` says of the first failure, Next what to type now.
	Because string `json:"because,omitempty"`
	Next    string `json:"next,omitempty"`

	ways int // how many were asked
}

// Failure is one way that fails, or one node.
type Failure struct {
	From    string `json:"from,omitempty"`
	To      string `json:"to,omitempty"`
	Address string `json:"address,omitempty"`
	Seen    string `json:"seen"`
}

// Report is all that a test found.
type Report struct {
	Passed  bool          `json:"passed"`
	Nodes   []string      `json:"nodes"`
	Began   time.Time     `json:"began"`
	Took    time.Duration `json:"tookNanoseconds"`
	Results []Result      `json:"results"`
}

// Count returns how many checks ended so.
func (r Report) Count(o Outcome) int {
	n := 0
	for _, result := range r.Results {
		if result.Outcome == o {
			n++
		}
	}
	return n
}

// next is where to look when a check fails.
func next(check string) string {
	switch check {
	case Agents, Start, Policy, NodeTraffic:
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

// judge compares replies with what a check wants, and returns the first way that fails.
func judge(c Check, replies []echo.Reply) (r Result, first Way) {
	r = Result{Check: c.Name, Title: c.Title, Outcome: Passed, Says: count(len(c.Ways), "connection"), ways: len(c.Ways)}
	if len(c.Ways) == 0 {
		r.Outcome, r.Says = NotRun, c.NotRun
		return r, first
	}
	for i, w := range c.Ways {
		wrong := w.Wrong(replies[i])
		if wrong == "" {
			continue
		}
		if len(r.Failures) == 0 {
			first = w
		}
		r.Failures = append(r.Failures, Failure{From: w.From, To: w.To, Address: w.Question.Address, Seen: wrong})
	}
	if len(r.Failures) > 0 {
		r.Outcome, r.Next = Failed, next(c.Name)
		r.Says = fmt.Sprintf("%d of %s failed", len(r.Failures), count(len(c.Ways), "connection"))
	}
	return r, first
}

func count(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}
