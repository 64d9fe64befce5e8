package least

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// jobLabel is what the pods of all Jobs have.
const jobLabel = "batch.kubernetes.io/job-name"

// workload is pods that policies can select together, and apart from all others of their namespace.
type workload struct {
	namespace string
	names     []string // kind/name; of several, no label tells their pods apart
	pods      []identity.Pod
	selector  labels.Selector // nil: no label selects them
}

// String is the workload for people.
func (w *workload) String() string { return w.namespace + "/" + w.shortName() }

// shortName is the name of the workload without its kind.
func (w *workload) shortName() string {
	_, name, _ := strings.Cut(w.names[0], "/")
	return name
}

// describe names all workloads that the selector selects.
func (w *workload) describe() string {
	all := strings.Join(w.names, ", ")
	if len(w.names) > 1 {
		all += ": no stable label distinguishes them"
	}
	return all
}

// isJob reports whether the pods do their work once.
func (w *workload) isJob() bool {
	return slices.ContainsFunc(w.names, func(n string) bool { return strings.HasPrefix(n, "Job/") || strings.HasPrefix(n, "CronJob/") })
}

// matches reports whether a pod of the workload's namespace has the labels of its selector.
func (w *workload) matches(p identity.Pod) bool {
	return w.selector != nil && w.selector.Matches(labels.Set(p.Labels))
}

// workloadsOf parts the pods of one namespace. Those that no selector tells apart are one workload.
func workloadsOf(namespace string, pods []identity.Pod) []*workload {
	byName := map[string]*workload{}
	for _, p := range pods {
		name := nameOf(p)
		w := byName[name]
		if w == nil {
			w = &workload{namespace: namespace, names: []string{name}}
			byName[name] = w
		}
		w.pods = append(w.pods, p)
	}
	var all []*workload
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	for i := 0; i < len(all); {
		all[i].selector = selectorOf(all[i].pods, others(all, all[i]))
		j := slices.IndexFunc(all, func(o *workload) bool { return o != all[i] && slices.ContainsFunc(o.pods, all[i].matches) })
		if j < 0 {
			i++
			continue
		}
		all[i].take(all[j])
		all = slices.Delete(all, j, j+1)
		if j < i {
			i--
		}
	}
	return all
}

// take makes another workload a part of this one.
func (w *workload) take(o *workload) {
	w.names, w.pods = append(w.names, o.names...), append(w.pods, o.pods...)
	// A workload is a better name than a pod that stands for it in manifests.
	slices.SortStableFunc(w.names, func(a, b string) int { return cmp.Compare(strings.Count(a, "Pod/"), strings.Count(b, "Pod/")) })
}

// others is the pods of all workloads but some.
func others(all []*workload, but ...*workload) []identity.Pod {
	var pods []identity.Pod
	for _, w := range all {
		if !slices.Contains(but, w) {
			pods = append(pods, w.pods...)
		}
	}
	return pods
}

// cronTime is what a CronJob adds to its name for each Job, and ordinal what operators add for each pod.
var (
	cronTime = regexp.MustCompile(`-\d{8,}$`)
	ordinal  = regexp.MustCompile(`-\d+$`)
)

// nameOf returns kind/name of the workload to which a pod belongs.
func nameOf(p identity.Pod) string {
	name := flow.Workload(p.Name, p.Labels)
	if job, ok := strings.CutPrefix(name, "Job/"); ok && cronTime.MatchString(job) {
		return "CronJob/" + cronTime.ReplaceAllString(job, "")
	}
	if name != "" {
		return name
	}
	alone, _, _ := strings.Cut(p.Name, " ") // a second pod of a workload in manifests
	return "Pod/" + ordinal.ReplaceAllString(alone, "")
}

// selectorOf returns the selector that a person would write for pods: the fewest labels that all of them have and that leave out
// others. If there are none, it selects others, too, or is nil.
func selectorOf(pods, others []identity.Pod) labels.Selector {
	shared := common(pods)
	chosen, left := labels.Set{}, others
	for _, key := range slices.SortedFunc(maps.Keys(shared), byRank) {
		if len(chosen) > 0 && len(left) == 0 {
			break
		}
		fewer := slices.DeleteFunc(slices.Clone(left), func(p identity.Pod) bool { return p.Labels[key] != shared[key] })
		if len(chosen) == 0 || len(fewer) < len(left) {
			chosen[key], left = shared[key], fewer
		}
	}
	if len(chosen) > 0 {
		return labels.SelectorFromSet(chosen)
	}
	return ofJobs(pods, others)
}

// ofJobs returns a selector for pods that have only what Kubernetes gives those of a Job. A CronJob names each after its time, and so
// its pods are those of Jobs without the labels that others have.
func ofJobs(pods, others []identity.Pod) labels.Selector {
	jobs := map[string]bool{}
	for _, p := range pods {
		jobs[p.Labels[jobLabel]] = true
	}
	if jobs[""] {
		return nil
	}
	for job := range jobs {
		if len(jobs) == 1 && !cronTime.MatchString(job) {
			return labels.SelectorFromSet(labels.Set{jobLabel: job})
		}
	}
	without := map[string]selection.Operator{jobLabel: selection.Exists}
	for _, p := range others {
		keys := slices.SortedFunc(maps.Keys(common([]identity.Pod{p})), byRank)
		if p.Labels[jobLabel] != "" && len(keys) > 0 {
			without[keys[0]] = selection.DoesNotExist
		}
	}
	selector := labels.NewSelector()
	for _, key := range slices.Sorted(maps.Keys(without)) {
		r, err := labels.NewRequirement(key, without[key], nil)
		if err != nil {
			return nil
		}
		selector = selector.Add(*r)
	}
	return selector
}

// common is the labels that all pods have, without those that change while the workload stays the same.
func common(pods []identity.Pod) map[string]string {
	var shared map[string]string
	for _, p := range pods {
		if shared == nil {
			shared = identity.WorkloadLabels(p.Labels)
			maps.DeleteFunc(shared, func(k, _ string) bool { return changes(k) })
		}
		maps.DeleteFunc(shared, func(k, v string) bool { return p.Labels[k] != v })
	}
	return shared
}

// changes reports whether a label says which version a pod is of, who made it, or where it runs.
func changes(key string) bool {
	_, name, found := strings.Cut(key, "/")
	if !found {
		name = key
	}
	return strings.HasPrefix(key, "topology.kubernetes.io/") || slices.ContainsFunc(
		[]string{"hash", "revision", "version", "generation", "managed-by", "heritage", "chart", "track"},
		func(word string) bool { return strings.Contains(name, word) })
}

// byRank orders labels by how likely a person would choose them.
func byRank(a, b string) int {
	rank := func(key string) int {
		usual := []string{
			"app.kubernetes.io/name", "app", "k8s-app", "run", "app.kubernetes.io/component", "component", "tier", "role",
			"app.kubernetes.io/instance", "release", "name",
		}
		if n := slices.Index(usual, key); n >= 0 {
			return n
		}
		return len(usual)
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(a, b))
}

// targets returns the workloads that the targets name, each once.
func (w *world) targets(wanted []Target) ([]*workload, error) {
	var all []*workload
	for _, t := range wanted {
		matches, before, here := flow.Glob(t.Workload), len(all), []string{}
		for _, one := range w.workloads {
			if one.namespace != t.Namespace {
				continue
			}
			here = append(here, one.shortName())
			named := t.Workload == "" || slices.ContainsFunc(one.names, func(n string) bool {
				_, short, _ := strings.Cut(n, "/")
				return matches(n) || matches(short)
			})
			if named {
				all = append(all, one)
			}
		}
		switch {
		case len(here) == 0:
			return nil, fmt.Errorf("%s: the namespace has no current or recorded pods", t.Namespace)
		case len(all) == before:
			return nil, fmt.Errorf("%s: there is no such workload; %s has %s", t, t.Namespace, strings.Join(here, ", "))
		}
	}
	seen := map[*workload]bool{}
	return slices.DeleteFunc(all, func(one *workload) bool {
		again := seen[one]
		seen[one] = true
		return again
	}), nil
}
