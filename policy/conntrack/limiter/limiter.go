// Package limiter keeps room in the kernel's table of connections: the controller of package conntrack.
//
// Input: the table (Table), which addresses are pods' and nodes' (SetNetwork), and which pods end (End). Output: limits in the
// kernel's rules for those who hold too much (Rules), connections of theirs that end, and problems in words.
//
// Invariants:
//   - new connections are limited before any ends;
//   - a limit ends with its pod: the next one at the address has none;
//   - a kernel that cannot limit is not asked to, and the problem says what it lacks.
//
// Out of scope: who holds too much (package conntrack), and how a limit is kept (policy/compile).
package limiter

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/task"
)

// fillEvery is how often it is asked how full the kernel's table of connections is. It costs two reads of a few bytes.
const fillEvery = time.Second

type (
	// Table is the kernel's table of connections.
	Table interface {
		Fill() (count, capacity int, err error)
		Each(func(conntrack.Connection, func() conntrack.Name)) error
		Delete([]conntrack.Name) (int, error)
		DeleteOf([]netip.Addr) error
		// Own returns the addresses of this node.
		Own() ([]netip.Addr, error)
	}
	// Rules are the kernel's rules.
	Rules interface {
		SetLimits([]compile.Limit)
		// CanLimit and CanReset return what this kernel lacks for a limit, and for a TCP reset as an answer.
		CanLimit() error
		CanReset() error
	}
)

// Limiter limits those who hold too much of the table, and ends some of what they hold. One goroutine, Run, takes the steps.
type Limiter struct {
	log         *slog.Logger
	table       Table
	rules       Rules
	attachments func() []cni.Attachment
	canReset    func() error // asks the kernel once
	absent      sync.Once
	deletions   deletions

	watch    conntrack.Watch
	capacity int
	unable   error  // the kernel cannot limit
	logged   string // the last error

	mu       sync.Mutex
	network  compile.Network
	problems []agentapi.Problem
	gone     []netip.Addr // addresses whose pods ended since the last step
}

// New returns a Limiter that names this node's pods by their attachments.
func New(log *slog.Logger, table Table, rules Rules, attachments func() []cni.Attachment) *Limiter {
	return &Limiter{log: log, table: table, rules: rules, attachments: attachments, canReset: sync.OnceValue(rules.CanReset)}
}

// Run keeps room until ctx ends.
func (l *Limiter) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case now := <-task.Beat(fillEvery):
			l.logError(l.Step(now))
		}
	}
}

// logError logs an error once, as long as it stays the same. That a kernel tracks nothing yet is not an error.
func (l *Limiter) logError(err error) {
	text := ""
	if err != nil && !errors.Is(err, conntrack.ErrAbsent) {
		text = err.Error()
	}
	if text != "" && text != l.logged {
		l.log.Error("conntrack limiter failed", "error", err)
	}
	l.logged = text
}

// SetNetwork says which addresses are pods', and which nodes'.
func (l *Limiter) SetNetwork(n compile.Network) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.network = n
}

// End returns when the kernel has forgotten what pods at these addresses opened or answered; no limit of theirs is for the next
// ones. A kernel that does not show its connections stops no DEL: there the next pod at an address may go on with what the kernel
// still has.
func (l *Limiter) End(_ context.Context, addresses []netip.Addr) error {
	err := l.deletions.delete(l.table, addresses)
	if errors.Is(err, conntrack.ErrAbsent) {
		l.absent.Do(func() {
			l.log.Warn("cannot delete the conntrack entries of deleted pods; load the kernel module nf_conntrack_netlink", "error", err)
		})
		return nil
	}
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.gone = append(l.gone, addresses...)
	}
	return err
}

// CanReset reports whether the kernel can answer with a TCP reset.
func (l *Limiter) CanReset() bool { return l.canReset() == nil }

// Step does what there is to do at a time. It is for one goroutine: Run calls it every second.
func (l *Limiter) Step(now time.Time) error {
	count, capacity, err := l.table.Fill()
	if err != nil {
		return err
	}
	l.capacity = capacity
	l.dropGone()
	switch l.watch.Due(count, capacity, now) {
	case conntrack.Look:
		return l.look(now)
	case conntrack.Release:
		l.log.Info("conntrack table usage is back to normal; rate limits removed", "connections", count, "capacity", capacity)
		l.watch = l.watch.Released()
		l.rules.SetLimits(nil)
	case conntrack.Rest:
	}
	if len(l.watch.Limited) == 0 && count*100 <= conntrack.HighWater*capacity {
		l.setProblems(nil)
	}
	return nil
}

// dropGone takes the limits of pods away that are gone.
func (l *Limiter) dropGone() {
	l.mu.Lock()
	gone := l.gone
	l.gone = nil
	l.mu.Unlock()
	before := len(l.watch.Limited)
	if before == 0 || len(gone) == 0 {
		return
	}
	if l.watch = l.watch.Without(gone); len(l.watch.Limited) < before {
		l.rules.SetLimits(limitsOf(l.watch.Limited, l.capacity))
	}
}

// look takes two walks through the table: one to see who holds how much, and one for what ends, if anything does.
func (l *Limiter) look(now time.Time) error {
	addresses, err := l.addresses()
	if err != nil {
		return err
	}
	census := conntrack.NewCensus(addresses)
	if err := l.table.Each(func(c conntrack.Connection, _ func() conntrack.Name) { census.Count(c) }); err != nil {
		return err
	}
	j := census.Judge(l.capacity, l.watch, now)
	if len(j.Limited) > 0 {
		l.unable = l.rules.CanLimit()
	}
	l.report(j)
	l.watch = l.watch.Looked(j, now)
	if l.unable == nil {
		l.rules.SetLimits(limitsOf(j.Limited, l.capacity))
	}
	if len(j.End) == 0 {
		return nil
	}
	picked := conntrack.Select[conntrack.Name](census, j)
	if err := l.table.Each(picked.Offer); err != nil {
		return err
	}
	ended, err := l.table.Delete(picked.Picked())
	l.log.Warn("conntrack table was nearly full; evicted entries of the pods with the most connections", "connections", ended,
		"of", l.names(j.End))
	return err
}

func (l *Limiter) addresses() (conntrack.Addresses, error) {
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

// limitsOf returns the rules' limits.
func limitsOf(limited []conntrack.Excess, capacity int) []compile.Limit {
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
