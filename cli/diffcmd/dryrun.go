package diffcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/lint"
)

// PolicyChange is a change to the cluster's policies.
type PolicyChange struct {
	Apply  manifest.Source // policies to apply; none if it has no paths
	Delete []string        // NS/NAME, or the name of a ClusterNetworkPolicy
	// Grouping applies to DryRunReport.Changes.
	Grouping diff.Grouping
}

// readPolicies reads p.Apply. It refuses NodeFirewalls, whose effect a report without denials would hide.
func (p PolicyChange) readPolicies() (manifest.Manifests, error) {
	p.Apply.NodeFirewalls, p.Apply.Lint = true, true
	applied, err := manifest.Read(p.Apply)
	if err == nil && len(applied.NodeFirewalls) > 0 {
		err = fmt.Errorf("NodeFirewall %s cannot be evaluated, because connections to nodes are not recorded: leave it out, and apply it in audit mode", applied.NodeFirewalls[0].Name)
	}
	return applied, err
}

// DryRun evaluates a policy change against recorded flows. It needs access only to the namespaces of the changed
// NetworkPolicies, and sets flows.Namespaces and flows.Pods itself. It returns warnings in DryRunReport.Notes instead
// of printing them, so that both the CLI and the web UI can show them.
func DryRun(ctx context.Context, client *cluster.Client, p PolicyChange, flows cluster.FlowSource) (DryRunReport, error) {
	var applied manifest.Manifests
	var err error
	if len(p.Apply.Paths) > 0 {
		settings, _ := client.AgentSettings(ctx) // a user who may not read them gets the default limit
		p.Apply.MaxElements = settings.ElementLimit()
		if applied, err = p.readPolicies(); err != nil {
			return DryRunReport{}, err
		}
	}
	changed := p.changedPolicies(applied)
	flows.Namespaces = namespacesOf(changed)
	snapshot, err := client.Snapshot(ctx, flows.Namespaces...)
	if i := slices.IndexFunc(p.Delete, func(name string) bool { return !strings.Contains(name, "/") }); i >= 0 && apierrors.IsForbidden(err) {
		return DryRunReport{}, fmt.Errorf("--delete %[1]s names a ClusterNetworkPolicy, which needs access to the whole cluster: for a NetworkPolicy, use NS/%[1]s", p.Delete[i])
	}
	if err != nil {
		return DryRunReport{}, err
	}
	found, serviceNotes, err := p.readWithServices(ctx, client, snapshot, flows.Namespaces)
	if err != nil {
		return DryRunReport{}, err
	}
	after, notes, err := p.applyTo(found, applied)
	if err != nil {
		return DryRunReport{}, err
	}
	before := found.Cluster
	affected, limitNotes := domainLimitEffects(before, after)
	notes = slices.Concat(notes, limitNotes, serviceNotes)
	flows.Frontends, flows.Backends = found.Frontends, before.Pods
	flows.Pods = selectedPods(before, after, slices.Concat(changed, affected))
	traffic, err := flows.Read(ctx, client)
	if err != nil {
		return DryRunReport{}, err
	}
	before.Namespaces = traffic.WithPeerNamespaces(snapshot, before.Namespaces)
	after.Namespaces = before.Namespaces
	e := evaluation{before: before, after: after, traffic: traffic, changedPolicies: changed, missingPermissions: traffic.Unchecked(snapshot), nodeIPs: snapshot.HostIPs(), grouping: p.Grouping}
	e.hasDNSCache, e.namespacePolicies = found.HasDNSCache(), namespacePoliciesAfter(found, applied)
	r := e.report()
	if !traffic.Uses(cluster.FromHistory) { // a history marks the API server, so its real endpoints are not needed
		notes = append(notes, manifest.APIServerNotes(after)...)
	}
	r.Notes, r.OmittedKinds = append(notes, r.Notes...), applied.OmittedKinds
	linted := found.Lint.WithPolicies(applied.Lint, time.Now())
	linted.Cluster.Policies = after.Policies // without the deleted ones
	linted.Frontends = append(slices.DeleteFunc(slices.Clone(found.Frontends), func(live frontend.Port) bool {
		return slices.ContainsFunc(applied.Frontends, func(p frontend.Port) bool { return p.Name() == live.Name() })
	}), applied.Frontends...)
	r.Warnings = lint.WarningsOfChange(found.Lint, linted, changed)
	return r, nil
}

// readWithServices parses a snapshot together with the cluster's Services. It returns a note if RBAC forbids those.
func (p PolicyChange) readWithServices(ctx context.Context, client *cluster.Client, s cluster.Snapshot, namespaces []string) (found manifest.Manifests, notes []string, err error) {
	live := manifest.LiveSource(s.Manifests())
	live.PodCIDRs, live.Lint = p.Apply.PodCIDRs, true
	live.LiveLists, err = client.ListPermitted(ctx, cluster.Services, namespaces)
	if apierrors.IsForbidden(err) {
		notes = []string{fmt.Sprintf("not checked: whether a verdict depends on the node that receives an outside client (%v)", err)}
	} else if err != nil && !apierrors.IsNotFound(err) {
		return found, nil, err
	}
	found, err = manifest.Read(live)
	return found, notes, err
}

// changedPolicies returns the names of the policies that the proposal applies or deletes.
func (p PolicyChange) changedPolicies(applied manifest.Manifests) (names []policy.Name) {
	for _, one := range applied.Cluster.AllEnforced().Policies {
		names = append(names, one.Key())
	}
	for _, text := range p.Delete {
		name := policy.Name{Name: text}
		if namespace, rest, found := strings.Cut(text, "/"); found {
			name = policy.Name{Namespace: namespace, Name: rest}
		}
		names = append(names, name)
	}
	return names
}

// namespacePoliciesAfter returns which policies are policies by namespace once the applied ones have replaced those found.
func namespacePoliciesAfter(found, applied manifest.Manifests) map[policy.Name]bool {
	after := map[policy.Name]bool{}
	for _, m := range []manifest.Manifests{found, applied} {
		for _, p := range m.Cluster.AllEnforced().Policies {
			after[p.Key()] = m.Suggest.NamespacePolicies[p.Key()]
		}
	}
	return after
}

// namespacesOf returns the namespaces that policies apply to, or nil if one is a ClusterNetworkPolicy.
func namespacesOf(policies []policy.Name) (namespaces []string) {
	for _, name := range policies {
		if name.Namespace == "" {
			return nil
		}
		namespaces = append(namespaces, name.Namespace)
	}
	slices.Sort(namespaces)
	return slices.Compact(namespaces)
}

// selectedPods returns the pods that one of the changed policies selects before or after the change.
func selectedPods(before, after policy.Cluster, changed []policy.Name) []identity.Pod {
	policies := slices.DeleteFunc(slices.Concat(before.Policies, before.Audited, after.Policies, after.Audited), func(p policy.Policy) bool {
		return !slices.Contains(changed, p.Key())
	})
	namespaceLabels := map[string]labels.Labels{}
	for _, n := range before.Namespaces {
		namespaceLabels[n.Name] = n.LabelSet()
	}
	return slices.DeleteFunc(slices.Clone(before.Pods), func(pod identity.Pod) bool {
		return !slices.ContainsFunc(policies, func(p policy.Policy) bool {
			return p.Selects(pod.Namespace, namespaceLabels[pod.Namespace], labels.Set(pod.Labels))
		})
	})
}

// applyTo returns the cluster after the change, and warnings about it.
func (p PolicyChange) applyTo(found, applied manifest.Manifests) (after policy.Cluster, notes []string, err error) {
	for _, existing := range found.Cluster.Policies {
		if reason := found.InvalidPolicies[existing.Key()]; reason != "" {
			notes = append(notes, fmt.Sprintf("%s is not enforced as it is written: %s", existing.Key(), reason))
		}
	}
	after = found.Cluster.AllEnforced()
	for _, name := range p.Delete {
		n := slices.IndexFunc(after.Policies, func(p policy.Policy) bool { return p.Key().String() == name })
		if n < 0 {
			return after, nil, fmt.Errorf("--delete %s: the cluster has no such policy: use NS/NAME, or the name of a ClusterNetworkPolicy", name)
		}
		after.Policies = slices.Delete(after.Policies, n, n+1)
	}
	if len(p.Apply.Paths) == 0 {
		return after.SeparateUnenforced(time.Now()), notes, nil
	}
	if len(p.changedPolicies(applied)) == 0 {
		return after, nil, errors.New("the files contain no NetworkPolicy or ClusterNetworkPolicy")
	}
	if len(applied.Endpoints)+len(applied.HostNetworkEndpoints) > 0 {
		notes = append(notes, "only policies are read from the files; pods, namespaces and nodes come from the cluster")
	}
	notes = append(notes, applied.Omissions...)
	after = applyPolicies(after, applied.Cluster)
	return after, append(notes, auditNotes(after)...), nil
}

// applyPolicies returns the cluster as it would be after kubectl apply of the policies in applied. Whether each policy
// is in audit mode is then determined again, because that also depends on the cluster's Namespace objects.
func applyPolicies(to, applied policy.Cluster) policy.Cluster {
	to = to.AllEnforced()
	for _, p := range applied.AllEnforced().Policies {
		p.Created = time.Time{} // the API server ignores the manifest's, and an update keeps the existing one
		if i := slices.IndexFunc(to.Policies, func(q policy.Policy) bool { return q.Key() == p.Key() }); i >= 0 {
			p.Created = to.Policies[i].Created
			to.Policies = slices.Delete(to.Policies, i, i+1)
		}
		to.Policies = append(to.Policies, p)
	}
	return to.SeparateUnenforced(time.Now())
}

// auditNotes returns a note for each policy that is not enforced, because of audit mode or its enforcement window.
func auditNotes(c policy.Cluster) (notes []string) {
	for _, p := range c.Audited {
		if window := p.Window.Describe(time.Now()); window != "" {
			notes = append(notes, p.Key().String()+": "+window+": not currently enforced")
			continue
		}
		notes = append(notes, p.Key().String()+" is in audit mode and is not enforced")
	}
	return notes
}
