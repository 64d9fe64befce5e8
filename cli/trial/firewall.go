package trial

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// firewallTrial is the part of a trial that concerns NodeFirewalls.
type firewallTrial struct {
	access  *accessCheck
	denials *firewallDenials
}

// prepareFirewalls returns nil if there is no NodeFirewall among the objects.
func (o Options) prepareFirewalls(ctx context.Context, client *cluster.Client, objects []*trialPolicy) (*firewallTrial, error) {
	var firewalls []nodefirewall.NodeFirewall
	for _, p := range objects {
		if p.firewall != nil {
			firewalls = append(firewalls, *p.firewall)
		}
	}
	if len(firewalls) == 0 {
		return nil, nil
	}
	if o.Duration < minFirewallTrial {
		return nil, fmt.Errorf("--confirm %s: a trial of a NodeFirewall needs at least %s", o.Duration, minFirewallTrial)
	}
	access, err := newAccessCheck(ctx, client, firewalls, o.Out)
	if err != nil {
		return nil, err
	}
	return &firewallTrial{access, newFirewallDenials(access)}, nil
}

// firewallPolicies converts the NodeFirewalls of the input.
func firewallPolicies(found []manifest.NodeFirewall) (all []*trialPolicy, err error) {
	for _, f := range found {
		f.Management.LastConfirmed = nil // the trial replaces that list, so its clients prove nothing
		p := &trialPolicy{key: policy.Name{Name: f.Name}, manifest: f.Manifest, resource: cluster.NodeFirewalls(), firewall: &f.NodeFirewall}
		if err := p.checkAnnotations(); err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

// isFullyEnforced reports whether a stored object has the effect that its spec describes, and its confirmation is
// current, so that applying the same spec would change nothing.
func isFullyEnforced(o nodefirewall.NodeFirewall) bool {
	return o.EnforcedAt(time.Now()) && o.Management.Requested == o.Management.Confirmed() && len(o.Errors) == 0
}

// wait is like [confirmation.wait], but the objects are kept only if the access check passes, whatever the user
// answers. It returns the check's error.
func (f *firewallTrial) wait(parent context.Context, c confirmation) (keep bool, problems int, err error) {
	ctx, abort := context.WithCancel(parent)
	defer abort()
	go f.denials.follow(ctx, f.access, c.plan.start)
	verify := sync.OnceValue(func() error {
		ctx, cancel := context.WithDeadline(ctx, c.plan.confirmBy)
		defer cancel()
		return f.access.verify(ctx, func(r flow.Record) { f.denials.addAndPrint(f.access.out, r) })
	})
	go func() {
		if verify() != nil {
			abort()
		}
	}()
	denialsCounted := false
	if policyProblems := c.findMissedProblems; policyProblems != nil {
		c.findMissedProblems = func() []string {
			if verify() != nil {
				return nil
			}
			denialsCounted = true
			return append(policyProblems(), f.denials.finalProblems(ctx, f.access, c.plan.start)...)
		}
	}
	keep, problems = c.wait(ctx)
	if keep || !c.wasDeclined(ctx) {
		err = verify()
	}
	if !denialsCounted {
		denials, _ := f.denials.result()
		problems += len(denials)
	}
	if parent.Err() != nil {
		err = cluster.ErrInterrupted
	}
	return keep && err == nil, problems, err
}

// awaitPermanent waits until all nodes have the confirmed objects. It first prints the confirmation annotations that
// the user's manifests lack.
func (f *firewallTrial) awaitPermanent(ctx context.Context, expiry time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, max(time.Until(expiry), 2*connectTimeout))
	defer cancel()
	for _, o := range f.access.unconfirmedFirewalls {
		if !o.Management.Confirmed() {
			fmt.Fprintf(f.access.out, "If Git manages NodeFirewall %s, commit its annotation %s: %q\n", o.Name, nodefirewall.ConfirmedAnnotation, o.Management.Digest)
			fmt.Fprintf(f.access.out, "Also commit %s: '%s'\n", nodefirewall.ConfirmedListAnnotation, o.ListAnnotation())
		}
	}
	return f.access.awaitRules(ctx)
}

// awaitUndone waits until all nodes have the objects that were stored before the trial.
func (f *firewallTrial) awaitUndone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	// Use a new check, because the trial's own check expects its management lists to be in force, and may still be
	// running.
	return (&accessCheck{Client: f.access.Client, out: f.access.out}).awaitRules(ctx)
}
