//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// runningFault is a step of a round that is being executed.
type runningFault struct {
	*roundRun
	step             planStep
	target           *node
	postRepairChecks []func() error

	// record, done and err are guarded by roundRun.mu. The start and end times in record are zero until the fault is
	// injected and repaired.
	record faultRecord
	done   bool
	err    error
}

// afterRepair registers a check to run after the fault's repair. The check's duration does not count as part of the
// fault, so it does not extend the time that the invariants allow for recovery.
func (f *runningFault) afterRepair(check func() error) {
	f.postRepairChecks = append(f.postRepairChecks, check)
}

func (f *runningFault) updateRecord(change func(*faultRecord)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.record)
}

func (f *runningFault) run() {
	time.Sleep(f.step.startAfter)
	f.updateRecord(func(r *faultRecord) { r.from = time.Now() })
	repair, err := f.step.inject(f)
	time.Sleep(f.step.holdFor)
	if repair != nil {
		err = errors.Join(err, repair())
	}
	f.updateRecord(func(r *faultRecord) { r.to = time.Now() })
	if err == nil {
		err = runUntilError(f.postRepairChecks...)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.done, f.err = true, err
}

// roundRun executes a round and records its history.
type roundRun struct {
	*testCluster
	logDir string
	start  time.Time
	faults []*runningFault

	mu            sync.Mutex
	statusRuns    []statusRun
	policyChanges []*policyChange
}

// roundResult is the recorded history of a round, and the invariant violations found in it.
type roundResult struct {
	history    *roundHistory
	violations []string
	// err is set if an action had no effect, the test could not observe the cluster, or the cluster did not recover.
	// The cluster's state is then unknown, so no further round may run.
	err error
}

// runRound runs the steps concurrently. It returns once all faults are repaired, traffic flows and kith status
// succeeds, but not before minQuiet has passed since the last repair.
func (c *testCluster) runRound(steps planRound, minQuiet time.Duration, logDir string) (o roundResult) {
	r := &roundRun{testCluster: c, logDir: logDir, start: time.Now()}
	search, err := c.cluster.SearchUnderlay(payloadMarker)
	if o.err = errors.Join(err, os.RemoveAll(logDir), c.sendControlMarkers()); o.err != nil {
		return roundResult{history: &roundHistory{}, err: o.err}
	}
	sentBefore := c.deniedProbesSent()
	for _, s := range steps {
		r.faults = append(r.faults, &runningFault{roundRun: r, step: s, target: c.nodes[s.node], record: faultRecord{action: s.action, target: c.nodes[s.node]}})
	}
	var running sync.WaitGroup
	for _, f := range r.faults {
		running.Go(f.run)
	}
	errs := []error{r.watchUntilRecovered(minQuiet)}
	running.Wait()
	for _, f := range r.faults {
		if f.err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", f.step, f.err))
		}
	}
	for f, sent := range c.deniedProbesSent() {
		if sent == sentBefore[f] {
			errs = append(errs, fmt.Errorf("no probe of the denied flow %s was sent", f))
		}
	}
	lostNodes := c.findLostNodes()
	o.history, err = r.snapshotHistory()
	o.history.lostNodes = lostNodes
	c.traffic.discardConsumed(o.history)
	o.err = errors.Join(append(errs, err, c.readCapture(search, o.history))...)
	r.saveLogFile("timeline.txt", o.history.timeline()+"\n")
	if o.violations = findViolations(o.history); len(o.violations) > 0 || o.err != nil {
		r.saveLogs(o.history)
	}
	return o
}

// watchUntilRecovered polls until the cluster has recovered. Meanwhile it runs kith status whenever an invariant
// requires a particular exit code: during a long failure, while a policy change is overdue, and after the last repair.
func (r *roundRun) watchUntilRecovered(minQuiet time.Duration) error {
	var last statusRun
	for dumped := false; ; time.Sleep(pollInterval) {
		repaired, done := r.progress()
		h, err := r.snapshotHistory()
		if err != nil {
			return err
		}
		if !dumped && len(findViolations(h)) > 0 {
			dumped = true
			r.dumpNodes("at-violation")
		}
		sinceRepair := h.to.Sub(h.lastRepair())
		trafficErr := errors.Join(r.traffic.requireReplies(h.lastRepair()), r.traffic.requireHeldOpen(allowed))
		healthy := last.from.Sub(h.lastRepair()) >= minQuiet && last.exitCode == 0 && !last.from.IsZero()
		switch {
		case done && healthy && trafficErr == nil:
			return nil
		case done && sinceRepair > waitTimeout:
			return errors.Join(fmt.Errorf("the cluster has not recovered after %s: %s", waitTimeout, last.problems()), trafficErr)
		case time.Since(last.to) < cliInterval:
		case h.hasLongFailure() || h.hasOverdueChange() || repaired && !healthy && sinceRepair >= minQuiet && (trafficErr == nil || sinceRepair >= healthyLimit):
			last = r.recordStatusAndAlerts()
		}
	}
}

func (r *roundRun) recordStatusAndAlerts() statusRun {
	alerts := make(chan []string, 1)
	go func() { alerts <- r.scrapeAlerts() }()
	run := r.runStatus()
	run.alerts = <-alerts
	r.mu.Lock()
	defer r.mu.Unlock()
	r.statusRuns = append(r.statusRuns, run)
	return run
}

// hasLongFailure reports whether an outage or a pod start failure has lasted statusLimit and may still be ongoing.
func (h *roundHistory) hasLongFailure() bool {
	const sandboxRetry = 20 * time.Second
	return slices.ContainsFunc(h.outages, func(o outage) bool { return o.to.Equal(h.to) && h.to.Sub(o.probedSince) >= statusLimit }) ||
		slices.ContainsFunc(h.failedStarts, func(s failedStart) bool { return h.to.Sub(s.from) >= statusLimit && h.to.Sub(s.to) < sandboxRetry })
}

// progress reports whether all faults other than routine operations are repaired, and whether all steps have finished.
func (r *roundRun) progress() (repaired, done bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.faults, func(f *runningFault) bool { return f.step.class != routineOperation && f.record.to.IsZero() }),
		!slices.ContainsFunc(r.faults, func(f *runningFault) bool { return !f.done })
}

func (r *roundRun) snapshotHistory() (*roundHistory, error) {
	r.mu.Lock()
	h := &roundHistory{interval: interval{r.start, time.Now()}, statusRuns: r.statusRuns}
	for _, f := range r.faults {
		if record := f.record; !record.from.IsZero() {
			if record.to.IsZero() {
				record.to = h.to
			}
			h.faults = append(h.faults, record)
		}
	}
	for _, c := range r.policyChanges {
		h.policyChanges = append(h.policyChanges, *c)
	}
	r.mu.Unlock()
	r.traffic.addToHistory(h)
	h.foreignSources = r.sources.UnexpectedSources(r.egressIPs()...)
	return h, r.sandboxes.addToHistory(h)
}

func findViolations(h *roundHistory) (all []string) {
	const maxExamples = 6
	for _, inv := range allInvariants() {
		if found := inv.check(h); len(found) > 0 {
			all = append(all, fmt.Sprintf("%s: violated %d times\n  %s", inv.name, len(found), strings.Join(found[:min(len(found), maxExamples)], "\n  ")))
		}
	}
	return all
}

func (c *testCluster) deniedProbesSent() map[*flow]int {
	sent := map[*flow]int{}
	for _, f := range c.traffic.flows {
		if f.verdict == denied {
			sent[f] = c.traffic.state(f).sent
		}
	}
	return sent
}

func controlMarkerText(n *node) string { return "control from " + n.name }

// sendControlMarkers sends payloadMarker from each node to the external host. Kith does not encrypt that traffic, so
// the underlay capture must see it, which shows that the capture works.
func (c *testCluster) sendControlMarkers() (err error) {
	const discardPort = 9
	for _, n := range c.nodes {
		err = errors.Join(err, nsenter.Path(n.netnsPath(), func() error {
			conn, err := net.Dial("udp4", netip.AddrPortFrom(c.cluster.OutsideAddresses()[0], discardPort).String())
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(conn, payloadMarker+controlMarkerText(n))
			return errors.Join(err, conn.Close())
		}))
	}
	return err
}

func (c *testCluster) readCapture(search *cluster.PayloadSearch, h *roundHistory) error {
	// send the markers again, in case an outage held up the ones sent at the start of the round
	controlErr := c.sendControlMarkers()
	found, err := search.Stop()
	for _, n := range c.nodes {
		if found[controlMarkerText(n)] == 0 {
			err = errors.Join(err, fmt.Errorf("the capture missed the control marker of %s", n.name))
		}
		delete(found, controlMarkerText(n))
	}
	for line := range found {
		if p, ok := c.traffic.decodeProbe(line); ok {
			h.cleartextProbes = append(h.cleartextProbes, p)
		} else {
			err = errors.Join(err, fmt.Errorf("the underlay carried a marker with the unknown text %q", line))
		}
	}
	return errors.Join(controlErr, err)
}

// dumpNodes saves the network state of all nodes to log files. Errors are written to the files instead of returned,
// because a node may be down.
func (r *roundRun) dumpNodes(name string) {
	const script = `date -u; for c in "ip address" "ip rule" "ip route show table all" "ip neighbor" "nft list ruleset" "conntrack -L"; do echo "# $c"; $c 2>&1; done`
	for _, n := range r.nodes {
		_ = r.whileNoReboot(func() error {
			out, err := r.cluster.ExecOutput(n.name, "sh", "-c", script)
			r.saveLogFile(fmt.Sprintf("%s-%s.txt", n.name, name), fmt.Sprintln(out, err))
			return nil
		})
	}
}

func (r *roundRun) saveLogs(h *roundHistory) {
	r.dumpNodes("at-end")
	for _, run := range h.statusRuns {
		r.saveLogFile("status-"+formatLogTime(run.from)+".json", run.output)
	}
	if err := r.cluster.SaveLogs(r.ctx, filepath.Join(r.logDir, "nodes")); err != nil {
		r.saveLogFile("missing.txt", err.Error())
	}
}

func (r *roundRun) saveLogFile(name, text string) {
	if err := errors.Join(os.MkdirAll(r.logDir, 0o755), os.WriteFile(filepath.Join(r.logDir, name), []byte(text), 0o644)); err != nil {
		fmt.Fprintln(os.Stderr, "save the logs:", err)
	}
}

// timeline lists the events of a round in the order of their start.
func (h *roundHistory) timeline() string {
	var lines []string
	for _, f := range h.faults {
		lines = append(lines, fmt.Sprintf("%s %s on n%d", f.interval, f.name, f.target.index+1))
		if !f.caughtUpAt.IsZero() {
			lines = append(lines, fmt.Sprintf("%s   policies and pod starts catch up", interval{f.to, f.caughtUpAt}))
		}
	}
	for _, o := range h.outages {
		lines = append(lines, fmt.Sprintf("%s   no reply: %s", o.interval, o.flow))
	}
	for _, r := range h.resets {
		lines = append(lines, fmt.Sprintf("%s   reset while %s: %s", interval{r.at, r.at}, r.connection.verdict, r.connection))
	}
	for _, s := range h.failedStarts {
		lines = append(lines, fmt.Sprintf("%s   no sandbox: %s", s.interval, s.pod))
	}
	for _, run := range h.statusRuns {
		lines = append(lines, fmt.Sprintf("%s   kith status exits %d: %s; alerts: %s", run.interval, run.exitCode, run.problems(), run.alerts))
	}
	for _, c := range h.policyChanges {
		lines = append(lines, fmt.Sprintf("%s   not yet %s: %s", c.interval, c.want, c.flow))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// summary returns a line with a round's duration, its slowest recovery, and the number of kith status runs that had to
// report a failure.
func (h *roundHistory) summary() string {
	slowest, overdue := "no outage outlasted its repair", 0
	var longest time.Duration
	for _, o := range h.outages {
		if delay := h.recoveryTime(o); delay > longest {
			longest, slowest = delay, fmt.Sprintf("slowest recovery %.1f s, %s", delay.Seconds(), o.flow)
		}
	}
	for _, run := range h.statusRuns {
		if _, found := h.overdueFailure(run); found {
			overdue++
		}
	}
	return fmt.Sprintf("%.0f s, last repair at %.0f s; %s; %d status checks during failures, %d during overdue policy changes",
		h.length().Seconds(), h.lastRepair().Sub(h.from).Seconds(), slowest, overdue, h.countOverdueChangeChecks())
}
