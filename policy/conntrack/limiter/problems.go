package limiter

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/conntrack"
)

// maxPodsListed limits the number of pods named in the problems or in one log message.
const maxPodsListed = 8

// Problems returns the current problems: rate-limited pods, a nearly full table, and missing kernel features.
func (l *Limiter) Problems() []agentapi.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Clone(l.lastProblems)
	if err := l.probeResetSupport(); err != nil {
		all = append(all, missingFeatureProblem(err, "TCP connections that lose their conntrack entry hang instead of being reset."))
	}
	return all
}

// FullTableMessages returns a message if the conntrack table is full, in which case the kernel drops all new
// connections of the node and its pods. Otherwise it returns nil.
func (l *Limiter) FullTableMessages() []string {
	count, capacity, err := l.table.Usage()
	if err != nil || count < capacity {
		return nil
	}
	return []string{fmt.Sprintf("the node's conntrack table is full: it has %d of %d entries, and new connections are dropped: raise "+
		"net.netfilter.nf_conntrack_max on the node", count, capacity)}
}

func (l *Limiter) setProblems(problems []agentapi.Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastProblems = problems
}

// reportScan replaces the current problems with the problems found by a table scan, and logs each newly limited
// pod.
func (l *Limiter) reportScan(result conntrack.ScanResult) {
	var found []agentapi.Problem
	rate := conntrack.RatePerOwner(l.capacity, len(result.LimitedOwners))
	for i, x := range result.LimitedOwners {
		subject, description := l.describePod(x.Address)
		p := problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeConntrackPodLimited, Subject: subject,
			Detail: fmt.Sprintf("%s %s %d of the %d connections that fit in this node's conntrack table", description, verbForSide(x.Side), x.Entries, l.capacity),
			Effect: fmt.Sprintf("Until it has fewer, its new connections are limited to %d per second, and its longest-idle ones are evicted.", rate),
		})
		if !slices.ContainsFunc(l.state.LimitedOwners, func(before conntrack.LimitedOwner) bool { return before.Owner == x.Owner }) {
			l.log.Warn("pod exceeds its share of the conntrack table", "problem", p.String())
		}
		if i < maxPodsListed {
			found = append(found, p)
		}
	}
	if more := len(result.LimitedOwners) - maxPodsListed; more > 0 {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeConntrackPodLimited,
			Detail: fmt.Sprintf("%d more pods exceed their share of the conntrack table", more),
		}))
	}
	if l.limitSupportErr != nil {
		found = append(found, missingFeatureProblem(l.limitSupportErr, "New connections are not rate-limited."))
	}
	if len(result.LimitedOwners) == 0 {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeConntrackNearlyFull,
			Detail: fmt.Sprintf("more than %d%% of the conntrack table's %d entries are in use, and no pod exceeds its share for long", conntrack.ScanThreshold, l.capacity),
		}))
	}
	l.setProblems(found)
}

// evictedPodNames describes up to maxPodsListed of the pods whose entries are evicted.
func (l *Limiter) evictedPodNames(evictions map[conntrack.Owner]int) []string {
	var out []string
	for h := range evictions {
		if len(out) == maxPodsListed {
			break
		}
		_, pod := l.describePod(h.Address)
		out = append(out, pod)
	}
	return out
}

// describePod returns a description of the pod with IP addr. An IP without a local attachment is assumed to be on
// another node.
func (l *Limiter) describePod(addr netip.Addr) (subject, description string) {
	for _, at := range l.attachments() {
		if slices.Contains(at.Addresses, addr) {
			subject = "pod " + at.Pod.Namespace + "/" + at.Pod.Name
			return subject, fmt.Sprintf("%s (%s)", subject, addr)
		}
	}
	return "", fmt.Sprintf("pod %s on another node", addr)
}

// verbForSide returns the verb for a pod's role in a problem text: "serves" for a server, "opened" for a client.
func verbForSide(s conntrack.Side) string {
	if s == conntrack.ServerSide {
		return "serves"
	}
	return "opened"
}

func missingFeatureProblem(err error, effect string) agentapi.Problem {
	return problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeKernelFeatureMissing, Detail: err.Error(), Effect: effect})
}
