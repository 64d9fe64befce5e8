package trial

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
)

// The API server has no transactions, so a slow node or a killed command can stop after any write. Every prefix of a
// sequence of writes must therefore allow what both its first and its last state allow, before and after the expiry.
//
//   - Policies are added in evaluation order, and then withdrawn in the reverse order. The first rule that matches a
//     connection is then always the first match of the old state or of the new state.
//   - No order helps if policies isolate the same pod and allow different connections. See bridge.go.
//   - A node receives only the writes of one kind in order, so all nodes must catch up before the kind changes.

// write is one change of one object.
type write struct {
	resource      cluster.Resource
	before, after *unstructured.Unstructured // nil if the object does not exist; both have the API server's defaults
	withdraws     bool                       // the write ends the enforcement of before, instead of starting that of after
	send          func(context.Context) error
}

// object returns the version whose enforcement the write starts or ends.
func (w write) object() *unstructured.Unstructured {
	if w.withdraws {
		return w.before
	}
	return w.after
}

func (w write) name() policy.Name {
	return policy.Name{Namespace: w.resource.Namespace, Name: w.object().GetName()}
}

// layer is a tier of policies, or the NodeFirewalls.
type layer int

// The layers. The tiers are in evaluation order.
const (
	adminLayer layer = iota
	namespaceLayer
	baselineLayer
	firewallLayer
)

func (w write) layer() layer {
	switch {
	case w.resource == cluster.NodeFirewalls():
		return firewallLayer
	case w.resource.Namespace != "":
		return namespaceLayer
	case specField[string](w.object(), "tier") == policy.Baseline.String():
		return baselineLayer
	}
	return adminLayer
}

func (w write) isClusterPolicy() bool { return w.layer() == adminLayer || w.layer() == baselineLayer }

// rank orders the additions within a layer.
func (w write) rank() int64 {
	u := w.object()
	switch {
	case w.isClusterPolicy():
		return specField[int64](u, "priority")
	case len(bridgedNames(u)) > 0:
		return -int64(len(bridgedNames(u))) // of the bridges that select a pod, the largest has all the pod's rules
	case specField[[]any](u, "management", "from") != nil:
		return 2 // the list may end this machine's access
	case len(allRules(u)) == 0:
		return 1 // a default deny needs no bridge if it comes last
	}
	return 0
}

// phase is the position of a write's group: added policies, withdrawn policies, and then the same for NodeFirewalls.
func (w write) phase() (n int) {
	if w.layer() == firewallLayer {
		n += 2
	}
	if w.withdraws {
		n++
	}
	return n
}

func compareWrites(a, b write) int {
	order := cmp.Or(cmp.Compare(a.layer(), b.layer()), cmp.Compare(a.rank(), b.rank()), strings.Compare(a.name().String(), b.name().String()))
	if a.withdraws {
		order = -order
	}
	return cmp.Or(cmp.Compare(a.phase(), b.phase()), order)
}

// specField returns a field below the spec of u, or the zero value.
func specField[T any](u *unstructured.Unstructured, path ...string) T {
	field, _, _ := unstructured.NestedFieldNoCopy(u.Object, append([]string{"spec"}, path...)...)
	value, _ := field.(T)
	return value
}

func allRules(u *unstructured.Unstructured) []any {
	return slices.Concat(specField[[]any](u, "ingress"), specField[[]any](u, "egress"))
}

// windowOf returns the enforcement window of u, which may be nil.
func windowOf(u *unstructured.Unstructured) (window policy.EnforcementWindow) {
	if u != nil {
		window.From, _ = policy.ParseTime(u.GetAnnotations()[policy.EnforceFromKey])
		window.Until, _ = policy.ParseTime(u.GetAnnotations()[policy.EnforceUntilKey])
	}
	return window
}

// deletion returns the write that deletes u.
func (t *trial) deletion(r cluster.Resource, u *unstructured.Unstructured) write {
	return write{resource: r, before: u, withdraws: true, send: func(ctx context.Context) error {
		err := t.Dynamic(r).Delete(ctx, u.GetName(), metav1.DeleteOptions{})
		if apierrors.IsNotFound(err) {
			return nil
		}
		return err
	}}
}

// orderWrites returns the writes in a safe order, with the bridges that they need. The writes change no verdict before
// the time from.
func (t *trial) orderWrites(ctx context.Context, from time.Time, writes []write) ([]write, error) {
	slices.SortStableFunc(writes, compareWrites)
	bridges, err := t.planBridges(ctx, writes, from)
	writes = append(writes, bridges...)
	slices.SortStableFunc(writes, compareWrites)
	return writes, err
}

// conclude arranges and sends the writes that keep or undo the trial. It waits only briefly for a node that is behind,
// because all other nodes would meanwhile lose confirmed policies, or enforce declined ones.
func (t *trial) conclude(ctx context.Context, verb string, from time.Time, writes []write) error {
	t.catchUpBy = time.Now().Add(min(time.Until(t.firstExpiry)/2, finalCatchUpTimeout))
	writes, err := t.orderWrites(ctx, from, writes)
	if err == nil {
		err = t.checkDomainLimit(ctx, writes)
	}
	if err != nil {
		return fmt.Errorf("%s policies: %w", verb, err)
	}
	return t.execute(ctx, verb, writes)
}

// execute sends arranged writes. It stops at the first error, because each write is safe only after the earlier ones.
// verb describes the operation in errors.
func (t *trial) execute(ctx context.Context, verb string, writes []write) error {
	for _, w := range writes {
		err := t.awaitOtherKind(ctx, w)
		if err == nil {
			err = w.send(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s policy %s: %w", verb, w.name(), err)
		}
	}
	return nil
}

// How long writes wait for the slowest node, before and after the user's answer.
const (
	catchUpTimeout      = 2 * time.Minute
	finalCatchUpTimeout = 30 * time.Second
)

// awaitOtherKind is called before each write. If the preceding policy was of the other kind, it waits until all nodes
// report the enforcement windows that the earlier writes have set or removed.
func (t *trial) awaitOtherKind(ctx context.Context, next write) error {
	if next.layer() == firewallLayer || t.stoppedWaiting {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, cmp.Or(t.catchUpBy, time.Now().Add(catchUpTimeout)))
	defer cancel()
	if len(t.undeliveredWrites) > 0 && t.undeliveredWrites[0].isClusterPolicy() != next.isClusterPolicy() {
		windows := map[string]policy.EnforcementWindow{}
		for _, w := range t.undeliveredWrites {
			windows[w.name().String()] = windowOf(w.after)
		}
		switch late := t.awaitWindows(ctx, windows, catchUpTimeout); {
		case len(late) == 0:
		case t.catchUpBy.IsZero():
			return fmt.Errorf("these nodes do not report the preceding changes: %s", output.Abbreviate(late))
		default:
			fmt.Fprintf(t.out, "warning: these nodes may apply the changes out of order, and deny connections meanwhile: %s\n", output.Abbreviate(late))
			t.stoppedWaiting = true
		}
		t.undeliveredWrites = nil
	}
	t.undeliveredWrites = append(t.undeliveredWrites, next)
	return nil
}

// awaitWindows waits up to limit for all nodes to report the enforcement windows, which are keyed by policy name. It
// returns the names of the nodes that have not.
func (t *trial) awaitWindows(ctx context.Context, windows map[string]policy.EnforcementWindow, limit time.Duration) (late []string) {
	for end := time.Now().Add(limit); ; {
		nodes, err := t.reports(ctx)
		if ctx.Err() != nil && late != nil {
			return late // an interrupted query blames all nodes
		}
		late = nil
		if err != nil {
			late = []string{err.Error()}
		}
		for _, n := range nodes {
			if n.Report == nil || !hasWindows(n.Report, windows) {
				late = append(late, n.Node)
			}
		}
		if len(late) == 0 || !time.Now().Before(end) {
			return late
		}
		if !task.Sleep(ctx, time.Second) {
			return late
		}
	}
}

func hasWindows(report *agentapi.Report, windows map[string]policy.EnforcementWindow) bool {
	reported := map[string]agentapi.EnforcementWindow{}
	for _, window := range report.Audit.Windows {
		reported[window.Policy] = window
	}
	for name, want := range windows {
		isPast := !want.From.IsZero() && want.From.Before(report.Audit.Clock) // the agent then drops the start time
		hasStart := isPast || reported[name].From.Equal(want.From)
		if !hasStart || !reported[name].Until.Equal(want.Until) {
			return false
		}
	}
	return true
}
