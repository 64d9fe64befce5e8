package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// laggingNamespaces is a Namespace watch that catches up when the test closes arrived.
type laggingNamespaces struct{ arrived chan struct{} }

func (l laggingNamespaces) CatchUpNamespaces(ctx context.Context) error {
	select {
	case <-l.arrived:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (l laggingNamespaces) CatchUpNamespace(ctx context.Context, _ string) error {
	return l.CatchUpNamespaces(ctx)
}

// TestPolicyStaysEnforcedWhileNamespaceWatchLags switches a Namespace from audit to enforce mode, and then removes the
// explicit mode "enforce" from a policy in it. The policy must stay enforced even though the Namespace change arrives
// late. In a second case the Namespace stays in audit mode, and the policy must end up audited.
func TestPolicyStaysEnforcedWhileNamespaceWatchLags(t *testing.T) {
	for newMode, audited := range map[string]bool{"": false, "audit": true} {
		synctest.Test(t, func(t *testing.T) {
			e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
			late := laggingNamespaces{make(chan struct{})}
			in := NewInput(e.log, e, Sources{upToDateSource{}, upToDateSource{}, late}, func() int { return 1 })
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go func() { _ = e.Run(ctx) }()
			go func() { _ = in.Run(ctx) }()
			address := netip.MustParseAddr("10.244.1.5")
			p := policy.Policy{Namespace: "shop", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}, Mode: policy.Enforce}
			e.Update(func(r *compile.Compiler) {
				in.barrier.enable()
				r.PutNamespace(identity.Namespace{Name: "shop", Mode: "audit"})
				r.PutPod(identity.Pod{Namespace: "shop", Name: "web", UID: "1", Addresses: []netip.Addr{address}})
				in.Policy(p, r)
			})
			enforced := func() (is bool) {
				err := e.Query(ctx, func(r *compile.Compiler) { is = len(r.ClusterSubset(address, address).Policies) == 1 })
				if err != nil {
					t.Fatal(err)
				}
				return is
			}
			withoutMode := p
			withoutMode.Mode = policy.ModeUnset
			e.Update(func(r *compile.Compiler) { in.Policy(withoutMode, r) })
			time.Sleep(time.Minute)
			if !enforced() {
				t.Errorf("new mode %q: the Namespace's outdated audit mode stopped the policy's enforcement", newMode)
			}
			in.Namespaces(identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop", Mode: newMode}}})
			close(late.arrived)
			time.Sleep(time.Second)
			if enforced() == audited {
				t.Errorf("Namespace mode %q: got enforced %t, want the opposite", newMode, !audited)
			}
		})
	}
}

func TestEarlierRoundDoesNotConfirmAuditModeOfLaterPolicy(t *testing.T) {
	c := compile.NewCompiler()
	c.PutNamespace(identity.Namespace{Name: "shop", Mode: "audit"})
	b := newLabelBarrier(slog.New(slog.DiscardHandler), &Enforcer{}, newPodIPFilter(), upToDateSources(), func() int { return 1 })
	b.enable()
	for _, name := range []string{"earlier", "later"} {
		for _, mode := range []policy.Mode{policy.Enforce, policy.ModeUnset} {
			b.applyPolicy(policy.Policy{Namespace: "shop", Name: name, Subject: labels.Everything(), Ingress: &policy.Rules{}, Mode: mode}, c)
		}
		b.startRound()
	}
	for round, want := range []int{0, 2} {
		b.applyOldestRound(c)
		if got := c.Counts().Audited; got != want {
			t.Errorf("after round %d: got %d audited policies, want %d", round, got, want)
		}
		b.startRound()
	}
}
