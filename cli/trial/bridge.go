package trial

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/rand"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// If one NetworkPolicy allows a pod's DNS and another its database, whichever is written first denies the traffic of
// the other. A bridge is a temporary policy that gives such a pod all its rules in one write. It has the intersection
// of the policies' selectors and the union of their rules, so it allows nothing that they do not. NodeFirewalls add up
// in the same way, and get bridges too.
//
// Objects that the writes do not touch are ignored, because they only add the same rules to every state.

const (
	bridgePrefix = "kith-bridge-"
	// bridgeAnnotation lists the objects whose rules a bridge combines.
	bridgeAnnotation = "kith.network/trial-bridge"
)

func bridgedNames(u *unstructured.Unstructured) []string {
	return strings.Fields(u.GetAnnotations()[bridgeAnnotation])
}

// baseName returns the name of the policy that a trial's object belongs to.
func baseName(name string) string { return strings.TrimSuffix(name, copySuffix) }

// scope is a part of the enforcement that is independent of all others.
type scope struct {
	resource  cluster.Resource         // the NetworkPolicies of one namespace, or the NodeFirewalls
	direction string                   // Ingress or Egress
	period    policy.EnforcementWindow // no object starts or expires within it
	audited   bool                     // the namespace is in audit mode
}

// isolates reports whether u, which may be nil, restricts the pod or node with the given labels.
func (s scope) isolates(u *unstructured.Unstructured, subject labels.Set) bool {
	if u == nil || !windowOf(u).Contains(s.period.From) {
		return false
	}
	mode := u.GetAnnotations()[identity.ModeKey]
	inheritsAudit := mode == "" && s.audited
	if policy.IsAuditMode(mode) || inheritsAudit {
		return false
	}
	directions := []any{"Ingress"}
	if s.resource.Namespace != "" {
		directions = specField[[]any](u, "policyTypes")
	}
	selector, err := metav1.LabelSelectorAsSelector(&metav1.LabelSelector{MatchExpressions: requirementsOf(u)})
	return err == nil && selector.Matches(subject) && slices.Contains(directions, any(s.direction))
}

func selectorField(u *unstructured.Unstructured) string {
	if u.GetNamespace() == "" {
		return "nodeSelector"
	}
	return "podSelector"
}

// requirementsOf returns the selector of u as a list of expressions.
func requirementsOf(u *unstructured.Unstructured) []metav1.LabelSelectorRequirement {
	var selector metav1.LabelSelector
	// The API server has validated the selector.
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(specField[map[string]any](u, selectorField(u)), &selector)
	all := selector.MatchExpressions
	for key, value := range selector.MatchLabels {
		all = append(all, metav1.LabelSelectorRequirement{Key: key, Operator: metav1.LabelSelectorOpIn, Values: []string{value}})
	}
	return all
}

// objectSet holds the objects that isolate one pod or node, by name.
type objectSet map[string]*unstructured.Unstructured

func (s scope) rules(objects objectSet) (all []any) {
	for _, name := range slices.Sorted(maps.Keys(objects)) {
		all = append(all, specField[[]any](objects[name], strings.ToLower(s.direction))...)
	}
	return all
}

// includes reports whether state isolates its subject exactly if other does, and has all the rules of other.
func (s scope) includes(state, other objectSet) bool {
	rules := s.rules(state)
	for _, wanted := range s.rules(other) {
		if !slices.ContainsFunc(rules, func(rule any) bool { return reflect.DeepEqual(rule, wanted) }) {
			return false
		}
	}
	return (len(state) == 0) == (len(other) == 0)
}

// simulate reports whether the writes are safe for a subject. It also returns the objects that a bridge for the subject
// combines: those that isolate it after the writes or, if there are none, before them.
func (s scope) simulate(writes []write, subject labels.Set) (members objectSet, safe bool) {
	set := func(state objectSet, w write, u *unstructured.Unstructured) {
		delete(state, w.name().Name)
		if s.isolates(u, subject) {
			state[w.name().Name] = u
		}
	}
	first := objectSet{}
	for _, w := range slices.Backward(writes) {
		set(first, w, w.before)
	}
	last := first
	var states []objectSet
	for _, w := range writes {
		last = maps.Clone(last)
		set(last, w, w.after)
		states = append(states, last)
	}
	safe = !slices.ContainsFunc(states, func(state objectSet) bool { return !s.includes(state, first) && !s.includes(state, last) })
	if len(last) == 0 {
		return first, safe
	}
	return last, safe
}

// bridges returns the bridges that make the writes safe for all subjects.
func (s scope) bridges(writes []write, subjects []labels.Set) (all []*unstructured.Unstructured) {
	var bridged []objectSet
	for count := -1; count != len(all); {
		count = len(all)
		for _, subject := range subjects {
			members, safe := s.simulate(writes, subject)
			// The bridge of another subject may isolate this one with only some of its rules.
			safe = safe && !slices.ContainsFunc(all, func(bridge *unstructured.Unstructured) bool { return s.isolates(bridge, subject) })
			if !safe && !slices.ContainsFunc(bridged, func(other objectSet) bool { return maps.Equal(other, members) }) {
				bridged = append(bridged, members)
				all = append(all, s.newBridge(members))
			}
		}
	}
	return all
}

func (s scope) newBridge(members objectSet) *unstructured.Unstructured {
	spec := map[string]any{}
	bridge := &unstructured.Unstructured{Object: map[string]any{"spec": spec}}
	bridge.SetName(bridgePrefix + rand.String(8))
	bridge.SetNamespace(s.resource.Namespace)
	var selector metav1.LabelSelector
	for _, u := range members {
		bridge.SetGroupVersionKind(u.GroupVersionKind())
		selector.MatchExpressions = append(selector.MatchExpressions, requirementsOf(u)...)
	}
	spec[selectorField(bridge)], _ = runtime.DefaultUnstructuredConverter.ToUnstructured(&selector) // cannot fail
	if rules := s.rules(members); len(rules) > 0 {
		spec[strings.ToLower(s.direction)] = rules
	}
	if s.resource.Namespace != "" {
		spec["policyTypes"] = []any{s.direction}
	}
	annotations := map[string]string{identity.ModeKey: "enforce", bridgeAnnotation: strings.Join(slices.Sorted(maps.Keys(members)), " ")}
	annotations[policy.EnforceFromKey] = s.period.From.UTC().Format(time.RFC3339)
	if !s.period.Until.IsZero() {
		annotations[policy.EnforceUntilKey] = s.period.Until.UTC().Format(time.RFC3339)
	}
	bridge.SetAnnotations(annotations)
	return bridge
}

// periods divides the time from start on at each point where an object of the writes starts or expires.
func periods(writes []write, start time.Time) (all []policy.EnforcementWindow) {
	var ends []time.Time
	for _, w := range writes {
		ends = slices.Concat(ends, windowOf(w.before).Boundaries(), windowOf(w.after).Boundaries())
	}
	slices.SortFunc(ends, time.Time.Compare)
	for _, end := range ends {
		if end.After(start) {
			all = append(all, policy.EnforcementWindow{From: start, Until: end})
			start = end
		}
	}
	return append(all, policy.EnforcementWindow{From: start})
}

// additiveResources returns the trial's resources that can have bridges.
func (t *trial) additiveResources() (all []cluster.Resource) {
	for _, o := range t.policies {
		if !o.isClusterPolicy() && !slices.Contains(all, o.resource) {
			all = append(all, o.resource)
		}
	}
	return all
}

// planBridges returns the writes that create and delete the bridges for a sorted sequence of writes.
func (t *trial) planBridges(ctx context.Context, sequence []write, from time.Time) (all []write, err error) {
	for _, r := range t.additiveResources() {
		writes := slices.DeleteFunc(slices.Clone(sequence), func(w write) bool { return w.resource != r })
		if len(writes) < 2 {
			continue
		}
		subjects, err := t.readSubjects(ctx, r, writes)
		if err != nil {
			return nil, err
		}
		for _, period := range periods(writes, from) {
			for _, direction := range []string{"Ingress", "Egress"} {
				s := scope{resource: r, direction: direction, period: period, audited: slices.Contains(t.auditedNamespaces, r.Namespace)}
				for _, bridge := range s.bridges(writes, subjects) {
					if period.From.Equal(t.startedAt) {
						bridge = withAnnotation(*bridge, policy.EnforceFromKey, "") // it must apply at once, by any clock
					}
					all = append(all, t.bridgeCreation(r, bridge), t.deletion(r, bridge))
				}
			}
		}
	}
	return all, nil
}

func (t *trial) bridgeCreation(r cluster.Resource, bridge *unstructured.Unstructured) write {
	return write{resource: r, after: bridge, send: func(ctx context.Context) error {
		_, err := t.Dynamic(r).Create(ctx, bridge, metav1.CreateOptions{})
		t.hasBridged = t.hasBridged || mayHaveSucceeded(err)
		return err
	}}
}

// readSubjects returns the distinct label sets of the pods or nodes that objects of r can select, reduced to the keys
// that the writes use. It adds an example for each selector, to cover pods that start during the writes.
func (t *trial) readSubjects(ctx context.Context, r cluster.Resource, writes []write) ([]labels.Set, error) {
	subjects, isUsed := map[string]labels.Set{}, map[string]bool{}
	for _, w := range writes {
		for _, u := range []*unstructured.Unstructured{w.before, w.after} {
			if u == nil {
				continue
			}
			example := labels.Set{}
			for _, requirement := range requirementsOf(u) {
				isUsed[requirement.Key] = true
				if requirement.Operator == metav1.LabelSelectorOpIn && len(requirement.Values) > 0 {
					example[requirement.Key] = requirement.Values[0]
				}
			}
			subjects[example.String()] = example
		}
	}
	selectable := cluster.Nodes
	if r.Namespace != "" {
		selectable = cluster.Pods.In(r.Namespace)
	}
	err := t.Each(ctx, selectable, func(u *unstructured.Unstructured) error {
		subject := labels.Set(u.GetLabels())
		maps.DeleteFunc(subject, func(key, _ string) bool { return !isUsed[key] })
		subjects[subject.String()] = subject
		return nil
	})
	return slices.Collect(maps.Values(subjects)), err
}

// removeAbandonedBridges deletes the bridges that the trial's policies replace, once those are permanent.
func (t *trial) removeAbandonedBridges(ctx context.Context) error {
	writes, err := t.abandonedBridges(ctx, time.Time{})
	if err != nil {
		return err
	}
	return t.execute(ctx, "delete", writes)
}

// abandonedBridges returns the deletions of the bridges that an interrupted command has left for the trial's policies,
// and warns of all others. The policies are enforced until the given time, which is zero if they are permanent. A
// bridge that outlasts them is still needed.
func (t *trial) abandonedBridges(ctx context.Context, until time.Time) (writes []write, err error) {
	for _, r := range t.additiveResources() {
		isForeign := func(name string) bool {
			return !slices.ContainsFunc(t.policies, func(o *trialPolicy) bool { return o.resource == r && baseName(o.key.Name) == baseName(name) })
		}
		err := t.Each(ctx, r, func(u *unstructured.Unstructured) error {
			names, window, w := bridgedNames(u), windowOf(u), t.deletion(r, u.DeepCopy())
			isReplaced := until.IsZero() || !window.Until.IsZero()
			switch {
			case len(names) == 0:
			case window.Expired(t.startedAt), isReplaced && !slices.ContainsFunc(names, isForeign):
				writes = append(writes, w)
			default:
				fmt.Fprintf(t.out, "warning: %s, from an unfinished kith policy apply, allows the traffic of %s until they are applied and kept\n",
					w.name(), strings.Join(names, ", "))
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(writes, compareWrites)
	return writes, nil
}

// Leftovers describes the bridges and copies that never expire. They exist while a command keeps a set, or if it was
// killed meanwhile. Kinds that cannot be listed are skipped, because kith status reports those already.
func Leftovers(ctx context.Context, client *cluster.Client) (warnings []string) {
	resources := []cluster.Resource{cluster.NetworkPolicies, cluster.NodeFirewalls()}
	if r, served, err := client.ServedClusterPolicies(ctx); err == nil && served {
		resources = append(resources, r)
	}
	for _, r := range resources {
		_ = client.Each(ctx, r, func(u *unstructured.Unstructured) error {
			originals := bridgedNames(u)
			if u.GetAnnotations()[trialAnnotation] == "lapses" && strings.HasSuffix(u.GetName(), copySuffix) {
				originals = []string{baseName(u.GetName())}
			}
			if len(originals) > 0 && windowOf(u).Until.IsZero() {
				warnings = append(warnings, fmt.Sprintf("%s %s, from an unfinished kith policy apply, keeps the rules of %s even if you change them: "+
					"run that command again, and confirm", u.GetKind(), policy.Name{Namespace: u.GetNamespace(), Name: u.GetName()}, strings.Join(originals, ", ")))
			}
			return nil
		})
	}
	return warnings
}
