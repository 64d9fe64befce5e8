package kernel

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxListenersAge limits how often denied packets make the agent list the sockets. The kernel has no event for a
	// new listener. The age is below TCP's first retransmission timeout, so a client's second SYN is classified right.
	maxListenersAge = 500 * time.Millisecond
	// listeningLifetime is the timeout of the elements of nodefirewall.ListeningSet.
	listeningLifetime = 365 * 24 * time.Hour
)

// listeners has the IPs on which sockets listen, by their element of nodefirewall.ListeningSet.
type listeners map[ruleset.ElementChange][]netip.Addr

// readListeners returns the listeners of the calling thread's network namespace, except those on loopback addresses.
func readListeners() (listeners, error) {
	all := listeners{}
	for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := sockdiag.List(sockdiag.Query{Family: family, Protocol: protocol, States: sockdiag.Listening(protocol)})
			if err != nil {
				return nil, err
			}
			for _, s := range sockets {
				if e := nodefirewall.ListeningElement(protocol, s.Local.Port()); !s.Local.Addr().IsLoopback() {
					all[e] = append(all[e], s.Local.Addr())
				}
			}
		}
	}
	return all, nil
}

// mayServe reports whether a socket may receive c. An IPv6 wildcard socket is assumed to accept IPv4 too. If the
// listeners are unknown, every port counts as served, so that a trial does not mistake a client for a scan.
func (l listeners) mayServe(c flow.Connection) bool {
	to := c.Destination.Addr()
	return l == nil || slices.ContainsFunc(l[nodefirewall.ListeningElement(c.Protocol, c.Destination.Port())], func(ip netip.Addr) bool {
		if ip.IsUnspecified() {
			return ip.Is6() || to.Is4()
		}
		return ip == to
	})
}

func dependsOnListeners(d nodefirewall.Denial) bool {
	return d.Target != flow.TargetConnection && !d.Untracked
}

// refreshListeners updates t.listeners and the kernel's set, unless they are younger than maxAge. A failure is not an
// error of the table, because the next denial repeats the attempt.
func (t *Table) refreshListeners(ctx context.Context, maxAge time.Duration) {
	if t.table == nil || time.Since(t.listenersReadAt) < maxAge {
		return
	}
	t.listeners, t.listenersReadAt = nil, time.Now()
	if current, err := t.readListeners(); err == nil && t.writeListeningSet(ctx, current) == nil {
		t.listeners = current
	}
}

func (t *Table) writeListeningSet(ctx context.Context, want listeners) error {
	sets := t.table.SetWriter()
	remaining, err := sets.RemainingTimeouts(nodefirewall.ListeningSet)
	if err != nil {
		return err
	}
	due := map[ruleset.ElementChange]time.Duration{}
	for e := range want {
		if remaining[e] < listeningLifetime/2 {
			due[e] = listeningLifetime
		}
		delete(remaining, e)
	}
	return errors.Join(sets.Delete(slices.Collect(maps.Keys(remaining))), sets.AddWithTimeout(ctx, due))
}

// correctTargets gives each logged packet without DNAT the prefix that matches the current listeners. The kernel's set
// has no IPs, and lacks the changes since the previous denial.
func (t *Table) correctTargets(ctx context.Context, all []flow.KernelEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, e := range all {
		d, ok := nodefirewall.DenialOf(e.Prefix)
		mayHaveDNAT := d.Target == flow.TargetServed && (e.FromHeaders || e.Service.IsValid())
		if !ok || !dependsOnListeners(d) || mayHaveDNAT {
			continue
		}
		t.refreshListeners(ctx, maxListenersAge)
		d.Target = flow.TargetUnserved
		if t.listeners.mayServe(e.Connection) {
			d.Target = flow.TargetServed
		}
		all[i].Prefix = d.Chain()
	}
}
