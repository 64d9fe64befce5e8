// Package limiter keeps the conntrack table from filling up. It rate-limits pods that exceed their share, evicts their
// excess entries, and reports those pods as problems.
//
// The inputs are the conntrack table (Table), the pod and node IPs (SetNetwork), and pod deletions
// (Limiter.DeleteConnections). Rate limits are written through Rules.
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
		Usage() (count, capacity int, err error)
		Each(func(conntrack.Connection, func() conntrack.EntryKey)) error
		Delete([]conntrack.EntryKey) (int, error)
		DeleteByIP([]netip.Addr) error
		// LocalIPs returns the IPs of this node.
		LocalIPs() ([]netip.Addr, error)
	}
	// Rules installs connection rate limits in the node's nftables table.
	Rules interface {
		SetLimits([]compile.RateLimit)
		// CheckRateLimits and CheckTCPReset return an error if the kernel lacks support for rate limits or for
		// rejecting with a TCP reset, respectively.
		CheckRateLimits() error
		CheckTCPReset() error
	}
)

// Limiter rate-limits pods that exceed their share of the conntrack table, and evicts their excess entries. Only the
// goroutine of Run may call Step.
type Limiter struct {
	log                 *slog.Logger
	table               Table
	rules               Rules
	attachments         func() []cni.Attachment
	probeResetSupport   func() error // probes the kernel once and caches the result
	warnUnavailableOnce sync.Once
	deletions           deletionBatcher

	state           conntrack.LimiterState
	capacity        int
	limitSupportErr error  // non-nil if the kernel does not support rate limits
	lastErrorText   string // text of the last error, to avoid logging it repeatedly

	mu           sync.Mutex
	network      compile.Network
	lastProblems []agentapi.Problem
	deletedIPs   []netip.Addr // IPs of the pods deleted since the last step
}

// New returns a Limiter. attachments is used to look up the names of local pods for problems and logs.
func New(log *slog.Logger, table Table, rules Rules, attachments func() []cni.Attachment) *Limiter {
	return &Limiter{log: log, table: table, rules: rules, attachments: attachments, probeResetSupport: sync.OnceValue(rules.CheckTCPReset)}
}

// Run calls Step every second until ctx is canceled.
func (l *Limiter) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case now := <-task.AfterAligned(usagePollInterval):
			l.logError(l.Step(now))
		}
	}
}

// logError logs err unless it equals the previous error. It ignores conntrack.ErrUnavailable, because conntrack may not
// be loaded yet.
func (l *Limiter) logError(err error) {
	text := ""
	if err != nil && !errors.Is(err, conntrack.ErrUnavailable) {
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

// DeleteConnections cleans up after deleted pods: it deletes the conntrack entries of the given IPs, and schedules the
// removal of their rate limits. If the kernel does not expose its conntrack table, DeleteConnections logs a warning and
// succeeds, so that CNI DEL does not fail. A later pod that reuses one of the IPs may then inherit the remaining
// entries.
func (l *Limiter) DeleteConnections(_ context.Context, addresses []netip.Addr) error {
	err := l.deletions.delete(l.table, addresses)
	if errors.Is(err, conntrack.ErrUnavailable) {
		l.warnUnavailableOnce.Do(func() {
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
	count, capacity, err := l.table.Usage()
	if err != nil {
		return err
	}
	l.capacity = capacity
	l.dropDeletedPodLimits()
	switch l.state.NextAction(count, capacity, now) {
	case conntrack.ActionScan:
		return l.scanAndEvict(now)
	case conntrack.ActionRelease:
		l.log.Info("conntrack table usage is back to normal; rate limits removed", "connections", count, "capacity", capacity)
		l.state = l.state.WithoutLimits()
		l.rules.SetLimits(nil)
	case conntrack.ActionNone:
	}
	if len(l.state.LimitedOwners) == 0 && count*100 <= conntrack.ScanThreshold*capacity {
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
	before := len(l.state.LimitedOwners)
	if before == 0 || len(gone) == 0 {
		return
	}
	if l.state = l.state.WithoutIPs(gone); len(l.state.LimitedOwners) < before {
		l.rules.SetLimits(rateLimits(l.state.LimitedOwners, l.capacity))
	}
}

// scanAndEvict scans the table to count entries per pod, and updates the rate limits. If entries must be evicted, a
// second scan selects them.
func (l *Limiter) scanAndEvict(now time.Time) error {
	addresses, err := l.buildIPClassifier()
	if err != nil {
		return err
	}
	counter := conntrack.NewEntryCounter(addresses)
	if err := l.table.Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) { counter.Count(c) }); err != nil {
		return err
	}
	result := counter.Evaluate(l.capacity, l.state, now)
	if len(result.LimitedOwners) > 0 {
		l.limitSupportErr = l.rules.CheckRateLimits()
	}
	l.reportScan(result)
	l.state = l.state.AfterScan(result, now)
	if l.limitSupportErr == nil {
		l.rules.SetLimits(rateLimits(result.LimitedOwners, l.capacity))
	}
	if len(result.Evictions) == 0 {
		return nil
	}
	selector := conntrack.NewEvictionSelector[conntrack.EntryKey](counter, result)
	if err := l.table.Each(selector.Offer); err != nil {
		return err
	}
	evicted, err := l.table.Delete(selector.Selected())
	l.log.Warn("conntrack table was nearly full; evicted entries of the pods with the most connections", "connections", evicted,
		"of", l.evictedPodNames(result.Evictions))
	return err
}

// buildIPClassifier returns a classifier for the current pod CIDRs and node IPs.
func (l *Limiter) buildIPClassifier() (conntrack.IPClassifier, error) {
	own, err := l.table.LocalIPs()
	if err != nil {
		return conntrack.IPClassifier{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var pods []netip.Prefix
	var nodes []netip.Addr
	for _, n := range l.network.Nodes {
		pods = append(pods, n.PodCIDRs...)
		nodes = append(append(nodes, n.Addresses...), n.MeshIPs...)
		if n.Name == l.network.Node {
			own = append(append(own, n.Addresses...), n.MeshIPs...)
		}
	}
	return conntrack.NewIPClassifier(pods, append(nodes, own...), own), nil
}

// rateLimits converts the limited owners to the compiler's rate limits.
func rateLimits(limited []conntrack.LimitedOwner, capacity int) []compile.RateLimit {
	rate := uint32(conntrack.RatePerOwner(capacity, len(limited)))
	var out []compile.RateLimit
	for _, x := range limited {
		side := compile.ClientSide
		if x.Side == conntrack.ServerSide {
			side = compile.ServerSide
		}
		out = append(out, compile.RateLimit{Address: x.Address, Side: side, PerSecond: rate})
	}
	return out
}
