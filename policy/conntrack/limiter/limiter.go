// Package limiter keeps the conntrack table from filling up. It rate-limits pods that exceed their share, evicts their
// excess entries, and reports those pods as problems.
//
// The inputs are the conntrack table (Table), the pod and node IPs (SetNetwork), and pod deletions (Limiter.End). Rate
// limits are written through Rules.
//
// Invariants:
//   - A pod's new connections are limited before any of its entries is evicted.
//   - A limit is removed with its pod, so the next pod with that IP starts without a limit.
//   - If the kernel does not support rate limits, none are written, and a problem names the missing feature.
//
// Out of scope: computing the shares (package conntrack), and the rules that enforce a limit (policy/compile).
package limiter

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
)

// usagePollInterval is how often the conntrack table's usage is read. Each poll reads two sysctls.
const usagePollInterval = time.Second

type (
	// Table reads and deletes the kernel's conntrack entries.
	Table interface {
		Fill() (count, capacity int, err error)
		Each(func(conntrack.Connection, func() conntrack.Name)) error
		Delete([]conntrack.Name) (int, error)
		DeleteOf([]netip.Addr) error
		// Own returns the IPs of this node.
		Own() ([]netip.Addr, error)
	}
	// Rules installs connection rate limits in the node's nftables table.
	Rules interface {
		SetLimits([]compile.Limit)
		// CanLimit and CanReset return an error if the kernel lacks support for rate limits or for rejecting with a TCP
		// reset, respectively.
		CanLimit() error
		CanReset() error
	}
)

// Limiter rate-limits pods that exceed their share of the conntrack table, and evicts their excess entries. Only the
// goroutine of Run may call Step.
type Limiter struct {
	log               *slog.Logger
	table             Table
	rules             Rules
	attachments       func() []cni.Attachment
	probeResetSupport func() error // probes the kernel once and caches the result
	warnAbsentOnce    sync.Once
	deletions         deletionBatcher

	state           conntrack.Watch
	capacity        int
	limitSupportErr error  // non-nil if the kernel does not support rate limits
	lastErrorText   string // text of the last error, to avoid logging it repeatedly

	mu         sync.Mutex
	network    compile.Network
	problems   []agentapi.Problem
	deletedIPs []netip.Addr // IPs of the pods deleted since the last step
}

// New returns a Limiter. attachments is used to look up the names of local pods for problems and logs.
func New(log *slog.Logger, table Table, rules Rules, attachments func() []cni.Attachment) *Limiter {
	return &Limiter{log: log, table: table, rules: rules, attachments: attachments, probeResetSupport: sync.OnceValue(rules.CanReset)}
}

// Run calls Step every second until ctx is canceled.
func (l *Limiter) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case now := <-task.Beat(usagePollInterval):
			l.logError(l.Step(now))
		}
	}
}

// logError logs err unless it equals the previous error. It ignores ErrAbsent, because conntrack may not be loaded yet.
func (l *Limiter) logError(err error) {
	text := ""
	if err != nil && !errors.Is(err, conntrack.ErrAbsent) {
		text = err.Error()
	}
	if text != "" && text != l.lastErrorText {
		l.log.Error("conntrack limiter failed", "error", err)
	}
	l.lastErrorText = text
}

// SetNetwork updates the cluster's pod CIDRs and node IPs.
func (l *Limiter) SetNetwork(n compile.Network) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.network = n
}

// End cleans up after deleted pods: it deletes the conntrack entries of the given IPs, and schedules the removal of
// their rate limits. If the kernel does not expose its conntrack table, End logs a warning and succeeds, so that CNI
// DEL does not fail. A later pod that reuses one of the IPs may then inherit the remaining entries.
func (l *Limiter) End(_ context.Context, addresses []netip.Addr) error {
	err := l.deletions.delete(l.table, addresses)
	if errors.Is(err, conntrack.ErrAbsent) {
		l.warnAbsentOnce.Do(func() {
			l.log.Warn("cannot delete the conntrack entries of deleted pods; load the kernel module nf_conntrack_netlink", "error", err)
		})
		return nil
	}
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.deletedIPs = append(l.deletedIPs, addresses...)
	}
	return err
}

// CanReset reports whether the kernel supports rejecting packets with a TCP reset.
func (l *Limiter) CanReset() bool { return l.probeResetSupport() == nil }

// Step reads the conntrack table's usage. Depending on the usage and the time of the last scan, it then scans the
// table, removes all rate limits, or does nothing. It is not safe for concurrent use.
func (l *Limiter) Step(now time.Time) error {
	count, capacity, err := l.table.Fill()
	if err != nil {
		return err
	}
	l.capacity = capacity
	l.dropDeletedPodLimits()
	switch l.state.Due(count, capacity, now) {
	case conntrack.Look:
		return l.scanAndEvict(now)
	case conntrack.Release:
		l.log.Info("conntrack table usage is back to normal; rate limits removed", "connections", count, "capacity", capacity)
		l.state = l.state.Released()
		l.rules.SetLimits(nil)
	case conntrack.Rest:
	}
	if len(l.state.Limited) == 0 && count*100 <= conntrack.HighWater*capacity {
		l.setProblems(nil)
	}
	return nil
}

// dropDeletedPodLimits removes the rate limits of the pods deleted since the last step.
func (l *Limiter) dropDeletedPodLimits() {
	l.mu.Lock()
	gone := l.deletedIPs
	l.deletedIPs = nil
	l.mu.Unlock()
	before := len(l.state.Limited)
	if before == 0 || len(gone) == 0 {
		return
	}
	if l.state = l.state.Without(gone); len(l.state.Limited) < before {
		l.rules.SetLimits(rateLimits(l.state.Limited, l.capacity))
	}
}

// scanAndEvict scans the table to count entries per pod, and updates the rate limits. If entries must be evicted, a
// second scan selects them.
func (l *Limiter) scanAndEvict(now time.Time) error {
	addresses, err := l.buildIPClassifier()
	if err != nil {
		return err
	}
	census := conntrack.NewCensus(addresses)
	if err := l.table.Each(func(c conntrack.Connection, _ func() conntrack.Name) { census.Count(c) }); err != nil {
		return err
	}
	j := census.Judge(l.capacity, l.state, now)
	if len(j.Limited) > 0 {
		l.limitSupportErr = l.rules.CanLimit()
	}
	l.reportScan(j)
	l.state = l.state.Looked(j, now)
	if l.limitSupportErr == nil {
		l.rules.SetLimits(rateLimits(j.Limited, l.capacity))
	}
	if len(j.End) == 0 {
		return nil
	}
	picked := conntrack.Select[conntrack.Name](census, j)
	if err := l.table.Each(picked.Offer); err != nil {
		return err
	}
	evicted, err := l.table.Delete(picked.Picked())
	l.log.Warn("conntrack table was nearly full; evicted entries of the pods with the most connections", "connections", evicted,
		"of", l.evictedPodNames(j.End))
	return err
}

// buildIPClassifier returns a classifier for the current pod CIDRs and node IPs.
func (l *Limiter) buildIPClassifier() (conntrack.Addresses, error) {
	own, err := l.table.Own()
	if err != nil {
		return conntrack.Addresses{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var pods []netip.Prefix
	var nodes []netip.Addr
	for _, n := range l.network.Nodes {
		pods = append(pods, n.PodCIDRs...)
		nodes = append(append(nodes, n.Addresses...), n.Mesh...)
		if n.Name == l.network.Node {
			own = append(append(own, n.Addresses...), n.Mesh...)
		}
	}
	return conntrack.NewAddresses(pods, append(nodes, own...), own), nil
}

// rateLimits converts the limited owners to the compiler's rate limits.
func rateLimits(limited []conntrack.Excess, capacity int) []compile.Limit {
	rate := uint32(conntrack.PerSecond(capacity, len(limited)))
	var out []compile.Limit
	for _, x := range limited {
		side := compile.Opens
		if x.Side == conntrack.Answers {
			side = compile.Answers
		}
		out = append(out, compile.Limit{Address: x.Address, Side: side, PerSecond: rate})
	}
	return out
}
