package trial

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/nodefirewall"
	"github.com/kithnet/kith/policy"
)

// lastAppliedAnnotation is where kubectl apply records the last applied manifest. The next kubectl apply removes every
// field that is recorded there but absent from its new manifest.
const lastAppliedAnnotation = nodefirewall.LastAppliedAnnotation

// maxLastAppliedBytes leaves room for others in the 256 KiB that all annotations may have. A larger manifest is not
// recorded, and needs kubectl apply --server-side.
const maxLastAppliedBytes = 250 << 10

const (
	// Suffix is appended to the name of an existing policy to name the temporary object that holds its new version
	// during a trial.
	Suffix = nodefirewall.TrialSuffix
	// trialAnnotation marks the policies that a trial has created or suspended. If a policy has an enforce-from or
	// enforce-until annotation but not this one, the user or another tool set it, and a trial must not overwrite it.
	trialAnnotation = nodefirewall.TrialAnnotation
)

// trial is a set of policies that expire unless they are confirmed.
type trial struct {
	*cluster.Client
	expiry    time.Time // expiry time, by the nodes' clocks
	policies  []*trialPolicy
	firewalls *firewallTrial // nil without a NodeFirewall
	out       io.Writer
}

// trialPolicy is one policy or NodeFirewall of a trial.
type trialPolicy struct {
	key       policy.Name
	manifest  unstructured.Unstructured
	resource  cluster.Resource
	firewall  *nodefirewall.Object // nil for a policy
	trialName policy.Name          // name of the object that holds the new version; zero if the policy is unchanged
	// the spec of the object named key when the trial started, to detect changes by other clients
	expectedSpec   any
	trialSpec      any  // likewise for the object named trialName
	overridesAudit bool // the trial added an annotation to override the namespace's audit mode
}

func newTrialPolicy(key policy.Name, text []byte) (*trialPolicy, error) {
	o := &trialPolicy{key: key}
	if err := yaml.Unmarshal(text, &o.manifest.Object); err != nil {
		return nil, fmt.Errorf("read policy %s: %w", key, err)
	}
	delete(o.manifest.Object, "status")
	o.resource = cluster.ClusterNetworkPolicies(o.manifest.GroupVersionKind().Version)
	if key.Namespace != "" {
		o.manifest.SetAPIVersion("networking.k8s.io/v1") // an item of a list may omit its type
		o.manifest.SetKind("NetworkPolicy")
		o.manifest.SetNamespace(key.Namespace)
		o.resource = cluster.NetworkPolicies.In(key.Namespace)
	}
	return o, o.checkAnnotations()
}

// checkAnnotations returns an error if the manifest's annotations would keep a trial from enforcing it.
func (p *trialPolicy) checkAnnotations() error {
	if policy.Audits(p.manifest.GetAnnotations()[identity.ModeKey]) {
		return fmt.Errorf("policy %s is in audit mode: to enforce it, remove the annotation %s from its manifest", p.key, identity.ModeKey)
	}
	for _, own := range []string{policy.FromKey, policy.UntilKey} {
		if p.manifest.GetAnnotations()[own] != "" {
			return fmt.Errorf("policy %s has its own enforcement period: remove the annotation %s from its manifest, or use kubectl apply", p.key, own)
		}
	}
	return nil
}

// withLastApplied returns a copy of u with the last-applied annotation, as kubectl apply would set it. The annotation
// includes the expiry time, so that a later kubectl apply removes the expiry. It omits the annotation that overrides
// audit mode, so that kubectl apply leaves that in place.
func (p *trialPolicy) withLastApplied(u unstructured.Unstructured) (*unstructured.Unstructured, error) {
	out := withAnnotation(u, lastAppliedAnnotation, "")
	recorded := out
	if p.overridesAudit {
		recorded = withAnnotation(*out, identity.ModeKey, "")
	}
	text, err := json.Marshal(recorded.Object)
	if err != nil {
		return nil, fmt.Errorf("write policy %s: %w", u.GetName(), err)
	}
	if len(text) > maxLastAppliedBytes {
		return out, nil
	}
	return withAnnotation(*out, lastAppliedAnnotation, string(text)+"\n"), nil
}

// trialNames returns the names of the policy objects that the trial has applied, in the form in which flow records
// refer to them. It omits NodeFirewalls.
func (t *trial) trialNames() (all []string) {
	for _, o := range t.policies {
		if o.trialName != (policy.Name{}) && o.firewall == nil {
			all = append(all, o.trialName.String())
		}
	}
	return all
}

// hasApplied reports whether the trial may have written any object.
func (t *trial) hasApplied() bool {
	return slices.ContainsFunc(t.policies, func(o *trialPolicy) bool { return o.trialName != policy.Name{} })
}

// start applies all policies with the same expiry time.
func (t *trial) start(ctx context.Context) error {
	for _, o := range t.policies {
		err := t.overrideAuditMode(ctx, o)
		if err == nil {
			err = t.applyTemporarily(ctx, o)
		}
		switch {
		case err != nil && t.hasApplied():
			return fmt.Errorf("apply policy %s: %w; what was applied expires at %s by the nodes' clocks", o.key, err, t.expiry.Format(time.RFC3339))
		case err != nil:
			return fmt.Errorf("apply policy %s: %w", o.key, err)
		}
	}
	return nil
}

// overrideAuditMode annotates the policy's manifest as enforced if its Namespace is in audit mode. Otherwise the policy
// would inherit audit mode, and the trial would have no effect.
func (t *trial) overrideAuditMode(ctx context.Context, o *trialPolicy) error {
	if o.key.Namespace == "" {
		return nil
	}
	n, err := t.Dynamic(cluster.Namespaces).Get(ctx, o.key.Namespace, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil // creating the policy will fail with a clear error
	}
	if err == nil && policy.Audits(n.GetAnnotations()[identity.ModeKey]) {
		o.overridesAudit = o.manifest.GetAnnotations()[identity.ModeKey] == ""
		o.manifest = *withAnnotation(o.manifest, identity.ModeKey, "enforce")
		fmt.Fprintf(t.out, "%s gets %s=enforce: its namespace is in audit mode\n", o.key, identity.ModeKey)
	}
	return err
}

// wasInAuditMode reports whether old, the existing version of the policy, is in audit mode. That is so if old has the
// audit annotation, or if it has no mode annotation and the new version needs one to override its Namespace's audit
// mode.
func (p *trialPolicy) wasInAuditMode(old *unstructured.Unstructured) bool {
	mode := old.GetAnnotations()[identity.ModeKey]
	return policy.Audits(mode) || mode == "" && p.manifest.GetAnnotations()[identity.ModeKey] != ""
}

// contentFields returns the top-level fields that users write, other than the metadata.
func contentFields() []string { return []string{"spec", "explicit", "matchAll"} }

func copyContent(to, from *unstructured.Unstructured) {
	for _, field := range contentFields() {
		if to.Object[field] = from.Object[field]; from.Object[field] == nil {
			delete(to.Object, field)
		}
	}
}

func hasSameContent(a, b *unstructured.Unstructured) bool {
	return !slices.ContainsFunc(contentFields(), func(field string) bool { return !reflect.DeepEqual(a.Object[field], b.Object[field]) })
}

// applyTemporarily applies a policy until the trial's expiry time. If the policy already exists, the new version goes
// into a copy, and the existing one is suspended until that copy expires.
func (t *trial) applyTemporarily(ctx context.Context, o *trialPolicy) error {
	policies, until := t.Dynamic(o.resource), t.expiry.Format(time.RFC3339)
	old, err := policies.Get(ctx, o.key.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return t.applyInPlace(ctx, o, "created")
	}
	if err != nil {
		return err
	}
	next := old.DeepCopy()
	copyContent(next, &o.manifest)
	if next, err = policies.Update(ctx, next, metav1.UpdateOptions{DryRun: []string{metav1.DryRunAll}}); err != nil {
		return err
	}
	switch a := old.GetAnnotations(); {
	case a[trialAnnotation] == "" && a[policy.FromKey]+a[policy.UntilKey] != "":
		return errors.New("it has its own enforcement period, which a trial would overwrite: remove the enforce-from and enforce-until annotations, or use kubectl apply")
	case a[policy.UntilKey] != "":
		return t.applyInPlace(ctx, o, "replaced (the previous version was not confirmed)")
	}
	if !o.wasInAuditMode(old) && (o.firewall == nil || isFullyEnforced(nodefirewall.Parse(old))) && hasSameContent(old, next) {
		fmt.Fprintf(t.out, "%s unchanged\n", o.key)
		return nil
	}
	as := policy.Name{Namespace: o.key.Namespace, Name: o.key.Name + Suffix}
	copied := withAnnotation(o.manifest, policy.UntilKey, until)
	copied.SetName(as.Name)
	other, err := policies.Get(ctx, as.Name, metav1.GetOptions{})
	if err == nil && other.GetAnnotations()[trialAnnotation] == "" {
		return fmt.Errorf("the trial needs the name %s, which another policy uses: rename that policy", as)
	}
	if err == nil || apierrors.IsNotFound(err) {
		err = t.putTrialObject(ctx, o, *copied)
	}
	if err != nil {
		return err
	}
	o.expectedSpec, o.trialSpec = old.Object["spec"], next.Object["spec"]
	err = t.Edit(ctx, o.resource, o.key.Name, func(u *unstructured.Unstructured) error {
		*u = *withAnnotation(*withAnnotation(*u, policy.FromKey, until), trialAnnotation, "waits")
		return o.checkUnmodified(u)
	})
	if err == nil {
		fmt.Fprintf(t.out, "%s is enforced until %s; %s is suspended until then\n", as, until, o.key)
	}
	return err
}

// applyInPlace applies a policy under its own name. It is used when there is no confirmed earlier version to return to.
// how describes the change in the output, such as "created".
func (t *trial) applyInPlace(ctx context.Context, o *trialPolicy, how string) error {
	until := t.expiry.Format(time.RFC3339)
	if err := t.putTrialObject(ctx, o, *withAnnotation(o.manifest, policy.UntilKey, until)); err != nil {
		return err
	}
	made, err := t.Dynamic(o.resource).Get(ctx, o.key.Name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	o.expectedSpec, o.trialSpec = made.Object["spec"], made.Object["spec"]
	fmt.Fprintf(t.out, "%s %s, enforced until %s\n", o.key, how, until)
	return nil
}

// checkUnmodified returns an error if another client has changed the policy's spec since the trial started.
func (p *trialPolicy) checkUnmodified(current *unstructured.Unstructured) error {
	if !reflect.DeepEqual(current.Object["spec"], p.expectedSpec) {
		return errors.New("it was modified during the trial")
	}
	return nil
}

func (t *trial) putTrialObject(ctx context.Context, o *trialPolicy, u unstructured.Unstructured) error {
	whole, err := o.withLastApplied(*withAnnotation(u, trialAnnotation, "lapses"))
	if err != nil {
		return err
	}
	err = t.Put(ctx, o.resource, whole, clientSideApplyManager)
	// Without a response, the write may have succeeded: the new rules can cut the connection that created them.
	if _, refused := errors.AsType[*apierrors.StatusError](err); !refused {
		o.trialName = policy.Name{Namespace: o.key.Namespace, Name: u.GetName()}
	}
	return err
}

// checkStillOnTrial returns an error if another client has ended or altered the trial of o, which then has not shown
// the effect of the new version.
func (t *trial) checkStillOnTrial(ctx context.Context, o *trialPolicy) error {
	check := func(name policy.Name, deadlineKey string, spec any) error {
		u, err := t.Dynamic(o.resource).Get(ctx, name.Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		a := u.GetAnnotations()
		if a[deadlineKey] != t.expiry.Format(time.RFC3339) || !reflect.DeepEqual(u.Object["spec"], spec) || name == o.trialName && policy.Audits(a[identity.ModeKey]) {
			return fmt.Errorf("%s was modified during the trial", name)
		}
		return nil
	}
	if o.trialName == (policy.Name{}) {
		return nil
	}
	if err := check(o.trialName, policy.UntilKey, o.trialSpec); err != nil || o.trialName == o.key {
		return err
	}
	return check(o.key, policy.FromKey, o.expectedSpec)
}

// makePermanent removes the expiry time from all policies, and replaces suspended policies with their new versions.
func (t *trial) makePermanent(ctx context.Context) error {
	for _, o := range t.policies {
		if err := t.checkStillOnTrial(ctx, o); err != nil {
			return fmt.Errorf("keep policy %s: %w", o.key, err)
		}
	}
	for _, o := range t.policies {
		if o.trialName == (policy.Name{}) {
			continue
		}
		kept, err := o.withLastApplied(o.manifest)
		if err != nil {
			return err
		}
		err = t.Edit(ctx, o.resource, o.key.Name, func(u *unstructured.Unstructured) error {
			if err := o.checkUnmodified(u); err != nil {
				return err
			}
			for _, key := range []string{policy.FromKey, policy.UntilKey, trialAnnotation, identity.ModeKey} {
				*u = *withAnnotation(*u, key, "")
			}
			copyContent(u, kept)
			removeLastAppliedMetadata(u)
			u.SetLabels(mergeMaps(u.GetLabels(), kept.GetLabels()))
			u.SetAnnotations(mergeMaps(u.GetAnnotations(), kept.GetAnnotations()))
			if o.firewall != nil {
				*u = *withAnnotation(*u, nodefirewall.ConfirmedAnnotation, o.firewall.Management.Digest)
			}
			return nil
		})
		if err == nil && o.trialName != o.key {
			if err = t.Dynamic(o.resource).Delete(ctx, o.trialName.Name, metav1.DeleteOptions{}); apierrors.IsNotFound(err) {
				err = nil
			}
		}
		if err != nil {
			return fmt.Errorf("keep policy %s: %w", o.key, err)
		}
		fmt.Fprintf(t.out, "%s kept\n", o.key)
		if err := t.Edit(ctx, o.resource, o.key.Name, o.releaseFields); err != nil {
			fmt.Fprintf(t.out, "warning: server-side apply may be unable to change or remove the fields of %s: %v\n", o.key, err)
		}
	}
	return nil
}

// deliveryTimeout is how long a confirmation waits for nodes that have not received the trial's policies yet.
const deliveryTimeout = 5 * time.Second

// awaitDelivery waits up to limit for all nodes to receive the trial's policies. It returns the names of the nodes that
// still lack them.
func (t *trial) awaitDelivery(ctx context.Context, limit time.Duration) []string {
	for end := time.Now().Add(limit); ; {
		names := t.nodesWithoutPolicies(ctx)
		if len(names) == 0 || !time.Now().Before(end) {
			return names
		}
		select {
		case <-ctx.Done():
			return names
		case <-time.After(time.Second):
		}
	}
}

func (t *trial) nodesWithoutPolicies(ctx context.Context) (names []string) {
	nodes, err := t.ExecReports(ctx, cluster.Automatic)
	if err != nil {
		return []string{err.Error()}
	}
	for _, n := range nodes {
		if n.Report == nil || slices.ContainsFunc(t.trialNames(), func(name string) bool { return !hasEnforcementWindow(n.Report.Audit.Terms, []string{name}) }) {
			names = append(names, n.Node)
		}
	}
	return names
}

// awaitPermanent waits until all nodes report that the policies no longer expire, or until end. It returns the names of
// the nodes that have not reported this.
func (t *trial) awaitPermanent(ctx context.Context, end time.Time) (late []string) {
	concerned := t.trialNames()
	for _, o := range t.policies {
		if o.firewall == nil {
			concerned = append(concerned, o.key.String())
		}
	}
	keeps := map[string]bool{}
	for {
		nodes, err := t.ExecReports(ctx, cluster.Automatic)
		late = nil
		if err != nil {
			late = []string{err.Error()}
		}
		for _, n := range nodes {
			if n.Report != nil && n.Report.Audit.Clock.Before(t.expiry) && !hasEnforcementWindow(n.Report.Audit.Terms, concerned) {
				keeps[n.Node] = true
			}
			if !keeps[n.Node] {
				late = append(late, n.Node)
			}
		}
		if len(late) == 0 || ctx.Err() != nil || !time.Now().Before(end) {
			return late
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// hasEnforcementWindow reports whether any of the named policies appears in terms, a node's list of the policies that
// it enforces only from or until a given time.
func hasEnforcementWindow(terms []agentapi.Term, names []string) bool {
	return slices.ContainsFunc(terms, func(term agentapi.Term) bool { return slices.Contains(names, term.Policy) })
}

func mergeMaps(old, with map[string]string) map[string]string {
	out := map[string]string{}
	for _, m := range []map[string]string{old, with} {
		for k, v := range m {
			out[k] = v
		}
	}
	return out
}

// withAnnotation returns a copy of u with the annotation set to value, or removed if value is empty.
func withAnnotation(u unstructured.Unstructured, key, value string) *unstructured.Unstructured {
	out := u.DeepCopy()
	all := mergeMaps(out.GetAnnotations(), map[string]string{key: value})
	if value == "" {
		delete(all, key)
	}
	out.SetAnnotations(all)
	return out
}
