package ends

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
)

// outcome is what must become of a connection.
type outcome string

const (
	survives     outcome = "a working connection"
	peerNotified outcome = "a close or a reset"
	bothReset    outcome = "a reset"
	peerHangs    outcome = "a hang"
)

// connectionEnd is a connection as one of its applications sees it.
type connectionEnd struct {
	connection
	process *process
}

// ends returns the ends of the subject's connections whose applications outlive the event.
func (s *subject) ends() (all []connectionEnd) {
	for _, c := range s.connections {
		for _, p := range []*process{c.path.client, c.path.server} {
			if exits := p == s.process && s.want == peerNotified; !exits {
				all = append(all, connectionEnd{c, p})
			}
		}
	}
	return all
}

// expectedEndInterval returns the interval in which the subject's connections must end, if they end.
func (r *run) expectedEndInterval(s *subject) (earliest, latest time.Time) {
	switch {
	case s.event == GracefulDeletion:
		return s.triggeredAt.Add(s.exitDelay), s.effectiveAt.Add(deletionLimit)
	case s.want == peerNotified:
		return s.triggeredAt, s.effectiveAt.Add(deletionLimit)
	}
	return s.triggeredAt.Add(r.ResetAfter), s.effectiveAt.Add(r.ResetAfter + denialLimit)
}

// observe describes what an end has seen, and reports whether that is the wanted outcome.
func (r *run) observe(s *subject, e connectionEnd) (seen string, ok bool) {
	report, ended := e.process.find(tcpend.Ended, e.name)
	_, answered := e.process.find(tcpend.Replied, e.name)
	earliest, latest := r.expectedEndInterval(s)
	// An agent destroys the sockets of its own node, instead of sending them a reset.
	onNode := e.process.name == nearNode || e.process.name == farNode
	switch {
	case !ended && answered:
		return "works", e.want == survives
	case !ended:
		return "hangs", e.want == peerHangs
	case !r.Untimed && report.At.Before(earliest):
		return report.Detail + " too early", false
	case !r.Untimed && report.At.After(latest):
		return report.Detail + " too late", false
	case report.Detail == tcpend.Reset, onNode && report.Detail == tcpend.Aborted:
		return report.Detail, e.want == peerNotified || e.want == bothReset
	}
	return report.Detail, report.Detail == tcpend.Closed && e.want == peerNotified
}

// checkOutcomes logs a summary of one event, and fails the test with a line for each path and wrong outcome. Times
// count from CNI DEL, or from the denial.
func (r *run) checkOutcomes(s *subject) {
	counts, wrong := map[string]int{}, map[string][]string{}
	var delays []float64
	for _, e := range s.ends() {
		seen, ok := r.observe(s, e)
		counts[seen]++
		variant := e.variant
		if report, ended := e.process.find(tcpend.Ended, e.name); ended {
			delay := report.At.Sub(s.effectiveAt).Seconds()
			delays = append(delays, delay)
			variant += fmt.Sprintf(" at %.1f s", delay)
		}
		if !ok {
			line := fmt.Sprintf("%s %s, at %s: got %q, want %s", s.event, e.path.name, e.process.name, seen, e.want)
			wrong[line] = append(wrong[line], variant)
		}
	}
	summary := fmt.Sprintf("%s %s at %s: %v", s.event, s.ips, s.effectiveAt.UTC().Format("15:04:05.0"), counts)
	if len(delays) > 0 {
		summary += fmt.Sprintf(", after %.1f to %.1f s", slices.Min(delays), slices.Max(delays))
	}
	r.T.Log(summary)
	for _, line := range slices.Sorted(maps.Keys(wrong)) {
		r.T.Errorf("%s (%s)", line, strings.Join(wrong[line], ", "))
	}
}
