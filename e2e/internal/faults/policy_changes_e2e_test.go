//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// everyNodePolicy opens everyNodePort on the trusted pods of all nodes.
const everyNodePolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: every-node, namespace: default}
spec:
  podSelector: {matchLabels: {role: trusted}}
  ingress: [{ports: [{port: %d, protocol: UDP}]}]
`

// policyChange is a change of one flow's verdict. Its interval lasts from the time that the API server accepted the
// change to the last time that the flow had the old verdict. A flow whose path is down has neither verdict.
type policyChange struct {
	flow *flow
	want verdict
	interval
	enforced bool
}

// awaitVerdict waits until a normally denied flow has the verdict of a change that the API server has just accepted,
// and records that change. The flow counts as denied if it does not arrive while an allowed control flow between the
// same endpoints does. After a wanted denial has taken effect, each packet of the flow that arrives is a violation.
func (f *runningFault) awaitVerdict(probe *flow, want verdict) error {
	const evidence = 4 // number of control packets that must arrive without a probe packet in between
	change := &policyChange{flow: probe, want: want, interval: interval{time.Now(), time.Now()}}
	f.mu.Lock()
	f.policyChanges = append(f.policyChanges, change)
	f.mu.Unlock()
	control := f.traffic.findUDPFlow(probe.from, probe.to, publicPort)
	arrived, controlArrived, since := f.traffic.state(probe).arrived, f.traffic.state(control).arrived, time.Now()
	return f.await(fmt.Sprintf("%s is %s", probe, want), func() error {
		got, nowArrived, nowControlArrived := allowed, f.traffic.state(probe).arrived, f.traffic.state(control).arrived
		if nowArrived == arrived {
			if got = denied; nowControlArrived < controlArrived+evidence {
				return fmt.Errorf("too few packets of %s have arrived since the last verdict", control)
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if got != want {
			change.to, since = since, time.Now()
			arrived, controlArrived = nowArrived, nowControlArrived
			return fmt.Errorf("it is still %s", got)
		}
		if change.enforced = true; want == denied {
			f.traffic.resumeDenial(probe)
		}
		return nil
	})
}

// awaitVerdictOnEveryNode calls awaitVerdict for the flow to everyNodePort within each node.
func (f *runningFault) awaitVerdictOnEveryNode(want verdict) error {
	errs := make([]error, len(f.nodes))
	var waiting sync.WaitGroup
	for i, n := range f.nodes {
		waiting.Go(func() {
			errs[i] = f.awaitVerdict(f.traffic.findUDPFlow(n.untrustedPod, n.trustedPod, everyNodePort), want)
		})
	}
	waiting.Wait()
	return errors.Join(errs...)
}

// openPortOnEveryNode creates everyNodePolicy, and waits until all nodes enforce it.
func (f *runningFault) openPortOnEveryNode() error {
	for _, n := range f.nodes {
		f.traffic.suspendDenial(f.traffic.findUDPFlow(n.untrustedPod, n.trustedPod, everyNodePort))
	}
	if err := f.applyStep(fmt.Sprintf(everyNodePolicy, everyNodePort))(); err != nil {
		return err
	}
	return f.awaitVerdictOnEveryNode(allowed)
}

func (f *runningFault) deleteEveryNodePolicy() error {
	return f.kubectlStep("delete", "--ignore-not-found", "--wait=false", "networkpolicy", "every-node")()
}

func (f *runningFault) awaitPortClosedOnEveryNode() error { return f.awaitVerdictOnEveryNode(denied) }

// hasOverdueChange reports whether a policy change is older than enforcementLimit and not known to be enforced.
func (h *roundHistory) hasOverdueChange() bool {
	return slices.ContainsFunc(h.policyChanges, func(c policyChange) bool { return !c.enforced && h.to.Sub(c.from) >= enforcementLimit })
}

// overdueChange returns a policy change that the given run of kith status had to report: one that was made at least
// enforcementLimit before the run started, and was still not enforced when the run ended.
func (h *roundHistory) overdueChange(run statusRun) (policyChange, bool) {
	for _, c := range h.policyChanges {
		if run.from.Sub(c.from) >= enforcementLimit && c.to.After(run.to) {
			return c, true
		}
	}
	return policyChange{}, false
}

// countOverdueChangeChecks returns the number of runs of kith status that had to report a policy change.
func (h *roundHistory) countOverdueChangeChecks() (count int) {
	for _, run := range h.statusRuns {
		if _, found := h.overdueChange(run); found {
			count++
		}
	}
	return count
}

func findUnreportedPolicyChanges(h *roundHistory) (violations []string) {
	for _, run := range h.statusRuns {
		if c, found := h.overdueChange(run); found && (!h.reportsFailure(run) || len(run.alerts) == 0) {
			violations = append(violations, fmt.Sprintf("got exit code %d and the alerts %q at %s, want 1 and an alert: %s was not %s from %s",
				run.exitCode, run.alerts, formatLogTime(run.from), c.flow, c.want, c.interval))
		}
	}
	return violations
}

// alertExpressions maps expressions of the chart's alerts to the samples for which they hold.
func alertExpressions() map[string]*regexp.Regexp {
	return map[string]*regexp.Regexp{
		`kith_diagnostics{severity="error"} > 0`: regexp.MustCompile(`(?m)^kith_diagnostics\{.*severity="error".*\} [1-9].*$`),
		`kith_ready == 0 or up{job="kith"} == 0`: regexp.MustCompile(`(?m)^(kith_ready|up) 0$`),
	}
}

// scrapeAlerts returns the agents' samples for which one of the alertExpressions holds.
func (c *testCluster) scrapeAlerts() []string {
	found := make([][]string, len(c.nodes))
	var scraping sync.WaitGroup
	for i, n := range c.nodes {
		scraping.Go(func() {
			samples, err := c.scrapeMetrics(n)
			if err != nil {
				samples = "up 0"
			}
			for _, pattern := range alertExpressions() {
				for _, sample := range pattern.FindAllString(samples, -1) {
					found[i] = append(found[i], n.name+": "+sample)
				}
			}
		})
	}
	scraping.Wait()
	return slices.Concat(found...)
}

// scrapeMetrics returns an agent's metrics. It has Prometheus' default timeout.
func (c *testCluster) scrapeMetrics(n *node) (string, error) {
	return c.outputOnNode(n, "curl --silent --fail --noproxy '*' --max-time 10 http://127.0.0.1:7949/metrics")
}

func TestChartShipsTheEvaluatedAlertExpressions(t *testing.T) {
	alerts, err := os.ReadFile("../../../deploy/helm/kith/files/alerts.yaml")
	fixture.Must(t, err)
	for expression := range alertExpressions() {
		if !strings.Contains(string(alerts), "expr: "+expression+"\n") {
			t.Errorf("got no alert with the expression %s, want one", expression)
		}
	}
}
