package trial

import (
	"cmp"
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
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// lastAppliedAnnotation is where kubectl apply records the last applied manifest. The next kubectl apply removes every
// field that is recorded there but absent from its new manifest.
const lastAppliedAnnotation = nodefirewall.LastAppliedAnnotation

// maxLastAppliedBytes leaves room for others in the 256 KiB that all annotations may have. A larger manifest is not
// recorded, and needs kubectl apply --server-side.
const maxLastAppliedBytes = 250 << 10

const (
	// copySuffix is appended to the name of an existing policy to name the temporary object that holds its new version
	// during a trial.
	copySuffix = nodefirewall.TrialSuffix
	// trialAnnotation marks the policies that a trial has created or suspended. If a policy has an enforce-from or
	// enforce-until annotation but not this one, the user or another tool set it, and a trial must not overwrite it.
	trialAnnotation = nodefirewall.TrialAnnotation
)

// trial is a set of policies that expire unless they are confirmed.
type trial struct {
	*cluster.Client
	startedAt time.Time // start time, by the slowest node's clock
	expiry    time.Time // expiry time, by the nodes' clocks
	policies  []*trialPolicy
	firewalls *firewallTrial // nil without a NodeFirewall
	out       io.Writer
	reports   func(context.Context) ([]cluster.NodeStatus, error) // queries all agents

	readinessWatches []*readinessWatch

	firstExpiry    time.Time // when the first node ends the trial, by this machine's clock
	catchUpBy      time.Time // if set, writes continue from then on without waiting for slow nodes
	stoppedWaiting bool      // a node has missed catchUpBy

	auditedNamespaces []string
	keptPolicies      []*trialPolicy
	undeliveredWrites []write // the writes of one kind that a node may still lack
	hasBridged        bool    // a bridge may have been created
}

// trialPolicy is one policy or NodeFirewall of a trial.
type trialPolicy struct {
	key       policy.Name
	manifest  unstructured.Unstructured
	resource  cluster.Resource
	firewall  *nodefirewall.NodeFirewall // nil for a policy
	trialName policy.Name                // name of the object that holds the new version; zero if the policy is unchanged
	// trialObject is the object named trialName. suspended is the old version, or nil if there is none to return to.
	trialObject, suspended *unstructured.Unstructured
	overridesAudit         bool // the trial added an annotation to override the namespace's audit mode
}

func (p *trialPolicy) isClusterPolicy() bool { return p.key.Namespace == "" && p.firewall == nil }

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
	if policy.IsAuditMode(p.manifest.GetAnnotations()[identity.ModeKey]) {
		return fmt.Errorf("policy %s is in audit mode: to enforce it, remove the annotation %s from its manifest", p.key, identity.ModeKey)
	}
	for _, own := range []string{policy.EnforceFromKey, policy.EnforceUntilKey} {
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

// appliedPolicies returns the policies whose new version the trial may have written.
func (t *trial) appliedPolicies() []*trialPolicy {
	return slices.DeleteFunc(slices.Clone(t.policies), func(o *trialPolicy) bool { return o.trialName == policy.Name{} })
}

// hasApplied reports whether the trial may have written any object.
func (t *trial) hasApplied() bool { return t.hasBridged || len(t.appliedPolicies()) > 0 }

// start applies all policies with the same expiry time. It writes nothing unless the API server accepts all of them.
func (t *trial) start(ctx context.Context) error {
	var writes []write
	var changed []*trialPolicy
	for _, o := range t.policies {
		planned, err := t.planStart(ctx, o)
		if err != nil {
			return fmt.Errorf("apply policy %s: %w", o.key, err)
		}
		if len(planned) > 0 {
			changed = append(changed, o)
		}
		writes = append(writes, planned...)
	}
	if len(writes) == 0 {
		return t.removeAbandonedBridges(ctx)
	}
	for _, hazard := range t.orderingHazards(writes) {
		fmt.Fprintf(t.out, "warning: %s, so connections may be denied between two writes; to avoid that, apply it separately\n", hazard)
	}
	abandoned, err := t.abandonedBridges(ctx, t.expiry)
	if err == nil {
		writes, err = t.orderWrites(ctx, t.startedAt, writes)
	}
	if err == nil {
		err = t.checkCanBeKept(ctx, changed, writes)
	}
	if err != nil {
		return fmt.Errorf("apply policies: %w", err)
	}
	err = t.execute(ctx, "apply", writes)
	if err == nil && t.firewalls == nil { // a NodeFirewall may have ended this machine's access
		err = t.execute(ctx, "delete", abandoned)
	}
	if err != nil && t.hasApplied() {
		return fmt.Errorf("%w; what was applied expires at %s by the nodes' clocks", err, t.expiry.Format(time.RFC3339))
	}
	return err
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
	if err == nil && policy.IsAuditMode(n.GetAnnotations()[identity.ModeKey]) {
		t.auditedNamespaces = append(t.auditedNamespaces, o.key.Namespace)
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
	return policy.IsAuditMode(mode) || mode == "" && p.manifest.GetAnnotations()[identity.ModeKey] != ""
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

// get returns an object, or nil if it does not exist.
func (t *trial) get(ctx context.Context, r cluster.Resource, name string) (*unstructured.Unstructured, error) {
	u, err := t.Dynamic(r).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	return u, err
}

// dryRun returns the manifest of o with the content that the API server would store. old is the existing object or nil.
func (t *trial) dryRun(ctx context.Context, o *trialPolicy, old *unstructured.Unstructured) (*unstructured.Unstructured, error) {
	var stored *unstructured.Unstructured
	var err error
	if old == nil {
		stored, err = t.Dynamic(o.resource).Create(ctx, &o.manifest, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	} else {
		next := old.DeepCopy()
		copyContent(next, &o.manifest)
		stored, err = t.Dynamic(o.resource).Update(ctx, next, metav1.UpdateOptions{DryRun: []string{metav1.DryRunAll}})
	}
	if err != nil {
		return nil, err
	}
	out := o.manifest.DeepCopy()
	copyContent(out, stored)
	return out, nil
}

// planStart returns the writes that apply a policy until the trial's expiry time. If the policy already exists, the new
// version goes into a copy, and the existing one is suspended until that copy expires.
func (t *trial) planStart(ctx context.Context, o *trialPolicy) ([]write, error) {
	if err := t.overrideAuditMode(ctx, o); err != nil {
		return nil, err
	}
	old, err := t.get(ctx, o.resource, o.key.Name)
	if err != nil {
		return nil, err
	}
	next, err := t.dryRun(ctx, o, old)
	if err != nil {
		return nil, err
	}
	until := t.expiry.Format(time.RFC3339)
	o.trialObject = withAnnotation(*next, policy.EnforceUntilKey, until)
	if old == nil {
		return []write{t.withMessage(t.trialWrite(o, nil), "%s created, enforced until %s", o.key, until)}, nil
	}
	switch a := old.GetAnnotations(); {
	case a[trialAnnotation] == "" && a[policy.EnforceFromKey]+a[policy.EnforceUntilKey] != "":
		return nil, errors.New("it has its own enforcement period, which a trial would overwrite: remove the enforce-from and enforce-until annotations, or use kubectl apply")
	case a[policy.EnforceUntilKey] != "":
		return []write{t.withMessage(t.trialWrite(o, old), "%s replaced (the previous version was not confirmed), enforced until %s", o.key, until)}, nil
	}
	as := policy.Name{Namespace: o.key.Namespace, Name: o.key.Name + copySuffix}
	other, err := t.get(ctx, o.resource, as.Name)
	if err != nil {
		return nil, err
	}
	hasCopy := other != nil && other.GetAnnotations()[trialAnnotation] != ""
	isStillOnTrial := hasCopy && !windowOf(other).Expired(t.startedAt)
	isEnforced := o.firewall == nil || isFullyEnforced(nodefirewall.Parse(old))
	if isEnforced && !o.wasInAuditMode(old) && !isStillOnTrial && hasSameContent(old, next) {
		fmt.Fprintf(t.out, "%s unchanged\n", o.key)
		return nil, nil
	}
	if other != nil && !hasCopy {
		return nil, fmt.Errorf("the trial needs the name %s, which another policy uses: rename that policy", as)
	}
	o.trialObject.SetName(as.Name)
	suspension := t.annotationWrite(o.resource, old, map[string]string{policy.EnforceFromKey: until, trialAnnotation: "waits"})
	suspension.withdraws = true
	o.suspended = suspension.after
	return []write{t.trialWrite(o, other), t.withMessage(suspension, "%s is enforced until %s; %s is suspended until then", as, until, o.key)}, nil
}

// withMessage returns a write that also prints a line once it has succeeded.
func (t *trial) withMessage(w write, format string, args ...any) write {
	send := w.send
	w.send = func(ctx context.Context) error {
		err := send(ctx)
		if err == nil {
			fmt.Fprintln(t.out, fmt.Sprintf(format, args...))
		}
		return err
	}
	return w
}

// annotationWrite returns the write that sets annotations of an object. An empty value removes one.
func (t *trial) annotationWrite(r cluster.Resource, before *unstructured.Unstructured, values map[string]string) write {
	annotate := func(u *unstructured.Unstructured) *unstructured.Unstructured {
		for key, value := range values {
			u = withAnnotation(*u, key, value)
		}
		return u
	}
	return write{resource: r, before: before, after: annotate(before), send: func(ctx context.Context) error {
		return t.Edit(ctx, r, before.GetName(), func(u *unstructured.Unstructured) error {
			*u = *annotate(u)
			return checkUnmodified(u, before)
		})
	}}
}

// checkUnmodified returns an error if another client has changed an object's spec since the trial started.
func checkUnmodified(current, expected *unstructured.Unstructured) error {
	if !reflect.DeepEqual(current.Object["spec"], expected.Object["spec"]) {
		return errors.New("it was modified during the trial")
	}
	return nil
}

// trialWrite returns the write that stores o.trialObject in place of before, which may be nil.
func (t *trial) trialWrite(o *trialPolicy, before *unstructured.Unstructured) write {
	return write{resource: o.resource, before: before, after: o.trialObject, send: func(ctx context.Context) error {
		u := withAnnotation(*o.trialObject, trialAnnotation, "lapses")
		copyContent(u, &o.manifest) // the last-applied annotation must not have the API server's defaults
		whole, err := o.withLastApplied(*u)
		if err != nil {
			return err
		}
		err = t.CreateOrReplace(ctx, o.resource, whole, clientSideApplyManager)
		if mayHaveSucceeded(err) {
			o.trialName = policy.Name{Namespace: o.key.Namespace, Name: u.GetName()}
		}
		return err
	}}
}

// mayHaveSucceeded reports whether a write with this result may be stored. A write without a response may be, because
// new rules can cut the connection that created them.
func mayHaveSucceeded(err error) bool {
	_, refused := errors.AsType[*apierrors.StatusError](err)
	return !refused
}

// checkStillOnTrial returns an error if another client has ended or altered the trial of o, which then has not shown
// the effect of the new version.
func (t *trial) checkStillOnTrial(ctx context.Context, o *trialPolicy) error {
	for _, expected := range []*unstructured.Unstructured{o.trialObject, o.suspended} {
		if expected == nil {
			continue
		}
		u, err := t.Dynamic(o.resource).Get(ctx, expected.GetName(), metav1.GetOptions{})
		if err != nil {
			return err
		}
		becameAudited := expected == o.trialObject && policy.IsAuditMode(u.GetAnnotations()[identity.ModeKey])
		if windowOf(u) != windowOf(expected) || checkUnmodified(u, expected) != nil || becameAudited {
			return fmt.Errorf("%s was modified during the trial", policy.Name{Namespace: o.key.Namespace, Name: u.GetName()})
		}
	}
	return nil
}

// makePermanent removes the expiry time from all policies, and replaces suspended policies with their new versions.
func (t *trial) makePermanent(ctx context.Context) error {
	applied := t.appliedPolicies()
	for _, o := range applied {
		if err := t.checkStillOnTrial(ctx, o); err != nil {
			return fmt.Errorf("keep policy %s: %w", o.key, err)
		}
	}
	if err := t.conclude(ctx, "keep", t.expiry, t.planKeep(applied)); err != nil {
		return err
	}
	return t.removeAbandonedBridges(ctx)
}

// planKeep returns the writes that make applied policies permanent.
func (t *trial) planKeep(applied []*trialPolicy) (writes []write) {
	// Replacing an old version adds and withdraws rules in one write. Bridges make up for that, but not across tiers.
	// The copies then become permanent first, so that the replacement only withdraws.
	keepsCopies := len(applied) > 1 && slices.ContainsFunc(applied, (*trialPolicy).isClusterPolicy)
	for _, o := range applied {
		kept := withAnnotation(*o.trialObject, policy.EnforceUntilKey, "")
		kept.SetName(o.key.Name)
		keep := write{resource: o.resource, before: cmp.Or(o.suspended, o.trialObject), after: kept}
		keep.send = func(ctx context.Context) error { return t.keep(ctx, o) }
		if o.suspended != nil && o.firewall == nil && keepsCopies {
			writes = append(writes, t.annotationWrite(o.resource, o.trialObject, map[string]string{policy.EnforceUntilKey: ""}))
			keep.withdraws = true
		}
		writes = append(writes, keep)
	}
	return writes
}

// keep stores the new version of a policy under its own name and without an expiry time, and deletes its copy.
func (t *trial) keep(ctx context.Context, o *trialPolicy) error {
	kept, err := o.withLastApplied(o.manifest)
	if err != nil {
		return err
	}
	err = t.Edit(ctx, o.resource, o.key.Name, func(u *unstructured.Unstructured) error {
		if err := checkUnmodified(u, cmp.Or(o.suspended, o.trialObject)); err != nil {
			return err
		}
		for _, key := range []string{policy.EnforceFromKey, policy.EnforceUntilKey, trialAnnotation, identity.ModeKey} {
			*u = *withAnnotation(*u, key, "")
		}
		copyContent(u, kept)
		removeLastAppliedMetadata(u)
		u.SetLabels(labels.Merge(u.GetLabels(), kept.GetLabels()))
		u.SetAnnotations(labels.Merge(u.GetAnnotations(), kept.GetAnnotations()))
		if o.firewall != nil {
			*u = *withAnnotation(*u, nodefirewall.ConfirmedAnnotation, o.firewall.Management.Digest)
			*u = *withAnnotation(*u, nodefirewall.ConfirmedListAnnotation, o.firewall.ListAnnotation())
		}
		return nil
	})
	if err == nil && o.suspended != nil {
		err = t.deletion(o.resource, o.trialObject).send(ctx)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(t.out, "%s kept\n", o.key)
	t.keptPolicies = append(t.keptPolicies, o)
	return nil
}

// releaseKept ends the trial's ownership of the kept policies. It is separate from makePermanent, which has only the
// seconds until the expiry.
func (t *trial) releaseKept(ctx context.Context) {
	for _, o := range t.keptPolicies {
		if err := t.Edit(ctx, o.resource, o.key.Name, o.releaseFields); err != nil {
			fmt.Fprintf(t.out, "warning: server-side apply may be unable to change or remove the fields of %s: %v\n", o.key, err)
		}
	}
}

// deliveryTimeout is how long a confirmation waits for nodes that have not received the trial's policies yet.
const deliveryTimeout = 5 * time.Second

// awaitDelivery waits up to limit for all nodes to receive the trial's policies. It returns the names of the nodes that
// still lack them.
func (t *trial) awaitDelivery(ctx context.Context, limit time.Duration) []string {
	windows := map[string]policy.EnforcementWindow{}
	for _, name := range t.trialNames() {
		windows[name] = policy.EnforcementWindow{Until: t.expiry}
	}
	return t.awaitWindows(ctx, windows, limit)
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
	confirmed := map[string]bool{}
	for {
		nodes, err := t.reports(ctx)
		late = nil
		if err != nil {
			late = []string{err.Error()}
		}
		for _, n := range nodes {
			if n.Report != nil && n.Report.Audit.Clock.Before(t.expiry) && !hasEnforcementWindow(n.Report.Audit.Windows, concerned) {
				confirmed[n.Node] = true
			}
			if !confirmed[n.Node] {
				late = append(late, n.Node)
			}
		}
		if len(late) == 0 || ctx.Err() != nil || !time.Now().Before(end) {
			return late
		}
		task.Sleep(ctx, time.Second)
	}
}

// hasEnforcementWindow reports whether any of the named policies appears in windows, a node's list of the policies that
// it enforces only from or until a given time.
func hasEnforcementWindow(windows []agentapi.EnforcementWindow, names []string) bool {
	return slices.ContainsFunc(windows, func(window agentapi.EnforcementWindow) bool { return slices.Contains(names, window.Policy) })
}

// withAnnotation returns a copy of u with the annotation set to value, or removed if value is empty.
func withAnnotation(u unstructured.Unstructured, key, value string) *unstructured.Unstructured {
	out := u.DeepCopy()
	all := labels.Merge(out.GetAnnotations(), map[string]string{key: value})
	if value == "" {
		delete(all, key)
	}
	out.SetAnnotations(all)
	return out
}
