package suggestcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

// TargetResolver converts names to the workloads that policies are generated for.
type TargetResolver struct {
	lookup.Resolver
	// KnownPods contains the current pods and those in the flow records, which may have been deleted.
	KnownPods    names.Catalog
	hostNetwork  map[string]bool // by NAMESPACE/POD
	placeholders map[identity.PodKey]string
}

// NewTargetResolver returns a resolver for the given objects and records.
func NewTargetResolver(r lookup.Resolver, found manifest.Manifests, records []flow.Record) TargetResolver {
	t := TargetResolver{Resolver: r, KnownPods: found.Catalog, hostNetwork: map[string]bool{}, placeholders: found.Suggest.Placeholders}
	t.KnownPods.Objects = slices.Clone(t.KnownPods.Objects)
	for _, e := range found.HostNetworkEndpoints {
		t.hostNetwork[e.Name] = true
	}
	seen := map[[2]string]bool{}
	for _, record := range records {
		for _, p := range []flow.Endpoint{record.Source, record.Destination} {
			if pod, ok := lookup.RecordedPod(p); ok && !seen[[2]string{pod.Namespace, pod.Name}] {
				seen[[2]string{pod.Namespace, pod.Name}] = true
				t.KnownPods.Objects = append(t.KnownPods.Objects, pod)
			}
		}
	}
	return t
}

// Resolve returns the namespaces or workloads that n refers to. A pod, Service or label selector refers to the whole
// workloads of its pods.
func (t TargetResolver) Resolve(ctx context.Context, n names.Name) (targets []suggest.Target, err error) {
	pods := t.podsByWorkloadName(n)
	if len(pods) == 0 {
		if pods, err = t.resolvePods(ctx, n); err != nil {
			return nil, t.withWorkloadList(err)
		}
	}
	seen := map[suggest.Target]bool{}
	for _, p := range pods {
		target := t.targetOf(p)
		if n.Kind == names.Namespace {
			target.Workload = ""
		}
		if !seen[target] && !t.hostNetwork[p.Namespace+"/"+p.Name] {
			seen[target] = true
			targets = append(targets, target)
		}
	}
	if len(targets) == 0 {
		return nil, fmt.Errorf("%s has only pods with hostNetwork, to which policies do not apply", n)
	}
	return targets, nil
}

// targetOf returns the workload of a current, recorded or placeholder pod.
func (t TargetResolver) targetOf(pod names.Object) suggest.Target {
	if workload := t.placeholders[identity.PodKey{Namespace: pod.Namespace, Name: pod.Name}]; workload != "" && workload == pod.Controller {
		return suggest.Target{Namespace: pod.Namespace, Workload: workload}
	}
	return suggest.TargetOf(pod.Namespace, pod.Name, pod.Labels)
}

// podsByWorkloadName returns the pods whose workload has the name n in the generated policies. For pods without a
// built-in controller, that is Pod/NAME without an ordinal suffix.
func (t TargetResolver) podsByWorkloadName(n names.Name) (pods []names.Object) {
	pattern := n.Name
	if n.Kind != names.Workload {
		pattern = string(n.Kind) + "/" + n.Name
	}
	matches := names.Glob(pattern)
	for _, o := range t.KnownPods.Objects {
		if o.Kind != names.Pod || n.Namespace != "" && !names.Glob(n.Namespace)(o.Namespace) {
			continue
		}
		workload := t.targetOf(o).Workload
		if _, short, _ := strings.Cut(workload, "/"); matches(workload) || matches(short) {
			pods = append(pods, o)
		}
	}
	return pods
}

func (t TargetResolver) resolvePods(ctx context.Context, n names.Name) ([]names.Object, error) {
	if n.Kind == names.Workload {
		if pods, err := t.KnownPods.Pods(names.Name{Kind: names.Pod, Namespace: n.Namespace, Name: n.Name}); err == nil {
			return pods, nil
		}
	}
	known, err := t.WithServices(ctx, n, t.KnownPods)
	if err != nil {
		return nil, err
	}
	return t.Pods(ctx, n, known)
}

// withWorkloadList extends the error for an unknown workload with the namespace's workloads, unless it has a
// suggestion.
func (t TargetResolver) withWorkloadList(err error) error {
	e, missing := errors.AsType[*names.NotFoundError](err)
	if !missing || !e.Missing.Kind.IsWorkload() || len(e.Similar) > 0 {
		return err
	}
	var all []string
	for _, o := range t.KnownPods.Objects {
		if o.Kind == names.Pod && o.Namespace == e.Missing.Namespace {
			_, name, _ := strings.Cut(t.targetOf(o).Workload, "/")
			all = append(all, name)
		}
	}
	if slices.Sort(all); len(all) == 0 {
		return err
	}
	return fmt.Errorf("%w; %s has %s", err, e.Missing.Namespace, strings.Join(slices.Compact(all), ", "))
}
