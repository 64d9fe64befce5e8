package suggest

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
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// workload is a group of pods that one selector can separate from the other pods of their namespace.
type workload struct {
	namespace       string
	controllerNames []string        // kind/name of each controller; several if no label distinguishes their pods
	pods            []identity.Pod  // with only the labels that its selector may use
	labeledPods     []identity.Pod  // the same pods with their runtime labels, which other workloads' selectors must not match
	sharedService   string          // the serviceName, if each of the controllers is a StatefulSet with that one
	isRunning       bool            // one of the pods exists now
	selector        labels.Selector // nil if the pods have no usable label
}

// String returns the workload as namespace/name.
func (w *workload) String() string { return w.namespace + "/" + w.shortName() }

// shortName returns the workload's name without its kind. For several runs, it returns what their names share,
// followed by a wildcard.
func (w *workload) shortName() string {
	_, name, _ := strings.Cut(w.controllerNames[0], "/")
	if !isRunName(w.controllerNames[0]) {
		return name
	}
	prefix := name
	for _, other := range w.controllerNames[1:] {
		_, other, _ = strings.Cut(other, "/")
		for prefix != "" && !strings.HasPrefix(other+"-", prefix+"-") {
			prefix = prefix[:max(strings.LastIndexByte(prefix, '-'), 0)]
		}
	}
	if prefix == "" || prefix == name {
		return name
	}
	return prefix + "-*"
}

// policyName returns shortName without the wildcard by which a traffic history replaces a generated suffix.
func (w *workload) policyName() string {
	kind, _, _ := strings.Cut(w.controllerNames[0], "/")
	return cmp.Or(strings.TrimRight(w.shortName(), "-*"), strings.ToLower(kind))
}

// narrowSelector makes the selector use all conventional labels that the pods share, for a namespace whose other pods
// are unknown.
func (w *workload) narrowSelector() {
	shared := commonStableLabels(w.pods)
	if w.selector == nil || len(shared) == 0 {
		return
	}
	chosen := labels.Set{}
	for key, value := range shared {
		if _, isUsed := w.selector.RequiresExactMatch(key); isUsed || slices.Contains(conventionalLabels(), key) {
			chosen[key] = value
		}
	}
	w.selector = labels.SelectorFromSet(chosen)
}

// describe lists the controllers whose pods the selector matches.
func (w *workload) describe() string {
	all := joinNames(w.controllerNames)
	switch {
	case len(w.controllerNames) == 1:
	case w.sharedService != "":
		all += ": they share the serviceName " + w.sharedService + ", so either can take over"
	default:
		all += ": no stable label distinguishes them"
	}
	return all
}

// isJob reports whether the workload includes a Job or CronJob.
func (w *workload) isJob() bool {
	return slices.ContainsFunc(w.controllerNames, func(n string) bool { return strings.HasPrefix(n, "Job/") || strings.HasPrefix(n, "CronJob/") })
}

// matches reports whether the workload's selector matches p, which must be in the same namespace.
func (w *workload) matches(p identity.Pod) bool {
	return w.selector != nil && w.selector.Matches(labels.Set(p.Labels))
}

// groupIntoWorkloads groups the pods of one namespace by controller, and merges the groups that no selector can
// distinguish. labeled has the same pods in the same order; see workload.labeledPods.
func groupIntoWorkloads(namespace string, pods, labeled []identity.Pod) []*workload {
	byName := map[string]*workload{}
	for i, p := range pods {
		name := workloadName(p)
		key := groupKey(name, p)
		w := byName[key]
		if w == nil {
			w = &workload{namespace: namespace, controllerNames: []string{name}}
			byName[key] = w
		}
		w.pods, w.labeledPods = append(w.pods, p), append(w.labeledPods, labeled[i])
	}
	var all []*workload
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	index := indexWorkloads(all)
	for i := 0; i < len(all); {
		similar := itemsAt(all, index.Candidates(namespace, leadingSelector(all[i].pods)))
		all[i].selector = minimalSelector(all[i].pods, podsExcept(similar, all[i]))
		n := slices.IndexFunc(similar, func(o *workload) bool { return o != all[i] && slices.ContainsFunc(o.labeledPods, all[i].matches) })
		if n < 0 {
			i++
			continue
		}
		j := slices.Index(all, similar[n])
		all[i].merge(all[j])
		all = slices.Delete(all, j, j+1)
		index = indexWorkloads(all)
		if j < i {
			i--
		}
	}
	return all
}

// groupKey returns a text that is equal for pods that need one selector. name is the result of workloadName for p.
// The pods of one controller differ if their application was renamed, and a history stores unrelated runs as Pod/* or
// Job/*.
func groupKey(name string, p identity.Pod) string {
	identifying := labels.Set(commonStableLabels([]identity.Pod{p}))
	if !strings.HasSuffix(name, "/*") {
		maps.DeleteFunc(identifying, func(key, _ string) bool { return !slices.Contains(applicationLabels(), key) })
	}
	return name + " " + identifying.String()
}

// merge adds the names and pods of o to w.
func (w *workload) merge(o *workload) {
	w.pods, w.labeledPods = append(w.pods, o.pods...), append(w.labeledPods, o.labeledPods...)
	for _, name := range o.controllerNames {
		if !slices.Contains(w.controllerNames, name) {
			w.controllerNames = append(w.controllerNames, name)
		}
	}
	// List controllers before bare pods, because the first name becomes the policy's.
	slices.SortStableFunc(w.controllerNames, func(a, b string) int { return cmp.Compare(strings.Count(a, "Pod/"), strings.Count(b, "Pod/")) })
}

// podsExcept returns the pods of all workloads except the given ones.
func podsExcept(all []*workload, but ...*workload) []identity.Pod {
	var pods []identity.Pod
	for _, w := range all {
		if !slices.Contains(but, w) {
			pods = append(pods, w.labeledPods...)
		}
	}
	return pods
}

// cronJobSuffix matches the timestamp that a CronJob appends to its Jobs' names. ordinalSuffix matches the index that
// operators append to pod names.
var (
	cronJobSuffix = regexp.MustCompile(`-\d{8,}$`)
	ordinalSuffix = regexp.MustCompile(`-\d+$`)
)

// workloadName returns the kind/name of the workload to which p belongs.
func workloadName(p identity.Pod) string {
	if isSummarized(p) {
		name, _, _ := strings.Cut(p.Name, " ")
		return name
	}
	name := flow.InferWorkload(p.Name, p.Labels)
	if job, ok := strings.CutPrefix(name, "Job/"); ok && cronJobSuffix.MatchString(job) {
		return "CronJob/" + cronJobSuffix.ReplaceAllString(job, "")
	}
	if name != "" {
		return name
	}
	// An implied second replica has a name suffix that starts with a space. Strip the suffix.
	alone, _, _ := strings.Cut(p.Name, " ")
	return "Pod/" + ordinalSuffix.ReplaceAllString(alone, "")
}

// minimalSelector returns a selector that matches every pod in pods and no pod in others, using few labels. If no such
// selector exists, the result also matches some pods in others, or is nil.
func minimalSelector(pods, others []identity.Pod) labels.Selector {
	shared := commonStableLabels(pods)
	if ofService := frontend.ServiceLBLabels(shared); ofService != nil {
		return labels.SelectorFromSet(ofService) // any team can later create a Service of the same name
	}
	chosen, stillMatched := labels.Set{}, others
	for _, key := range selectorKeys(shared) {
		if len(chosen) > 0 && len(stillMatched) == 0 {
			break
		}
		fewer := slices.DeleteFunc(slices.Clone(stillMatched), func(p identity.Pod) bool { return p.Labels[key] != shared[key] })
		if len(chosen) == 0 || len(fewer) < len(stillMatched) {
			chosen[key], stillMatched = shared[key], fewer
		}
	}
	if len(chosen) > 0 {
		return withoutOtherApplications(labels.SelectorFromSet(chosen), pods, stillMatched)
	}
	return jobSelector(pods, others)
}

// leadingSelector returns a selector that matches each of the other pods that can affect minimalSelector for pods.
func leadingSelector(pods []identity.Pod) labels.Selector {
	shared := commonStableLabels(pods)
	keys := selectorKeys(shared)
	// minimalSelector treats a missing label like an empty one.
	if len(keys) == 0 || shared[keys[0]] == "" || frontend.ServiceLBLabels(shared) != nil {
		return labels.Everything()
	}
	return labels.SelectorFromValidatedSet(labels.Set{keys[0]: shared[keys[0]]})
}

// selectorKeys returns the keys of the shared labels, in the order in which a selector prefers them.
func selectorKeys(shared map[string]string) []string {
	keys := slices.SortedFunc(maps.Keys(shared), compareLabelKeys)
	// A number may identify one replica, such as a Spark executor, so such a label is the last choice.
	rank := func(key string) int {
		if generatedValue.MatchString(shared[key]) && !slices.Contains(conventionalLabels(), key) {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(keys, func(a, b string) int { return rank(a) - rank(b) })
	return keys
}

// jobSelector returns a selector for pods whose only labels come from the Job controller, or nil if they are not Job
// pods. A generated Job name, such as a CronJob's, changes with every run. Those pods are therefore selected as "has a
// job-name label, but none of the labels of the other Jobs".
func jobSelector(pods, others []identity.Pod) labels.Selector {
	jobs := map[string]bool{}
	for _, p := range pods {
		jobs[p.Labels[podlabels.JobName]] = true
	}
	if jobs[""] {
		return nil
	}
	for job := range jobs {
		if len(jobs) == 1 && !generatedValue.MatchString(job) {
			return labels.SelectorFromSet(labels.Set{podlabels.JobName: job})
		}
	}
	without := map[string]selection.Operator{podlabels.JobName: selection.Exists}
	for _, p := range others {
		keys := slices.SortedFunc(maps.Keys(commonStableLabels([]identity.Pod{p})), compareLabelKeys)
		if p.Labels[podlabels.JobName] != "" && len(keys) > 0 {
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

// uidValue matches a label's value that contains an object's UID, which changes if that object is created again.
var uidValue = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// commonStableLabels returns the labels that all pods share, except those that change during a workload's lifetime.
func commonStableLabels(pods []identity.Pod) map[string]string {
	const volatile = podlabels.Version | podlabels.Tooling | podlabels.Location
	var shared map[string]string
	for _, p := range pods {
		if shared == nil {
			shared = identity.WorkloadLabels(p.Labels)
			maps.DeleteFunc(shared, func(k, v string) bool { return podlabels.IsVolatile(k, volatile) || isRolloutLabel(k, v) })
			maps.DeleteFunc(shared, func(k, v string) bool { return uidValue.MatchString(v) || isServiceLBInstanceLabel(p.Labels, k) })
		}
		maps.DeleteFunc(shared, func(k, v string) bool { return p.Labels[k] != v })
	}
	return shared
}

// isRolloutLabel reports whether a label tells the releases of a blue-green or canary deployment apart. A selector
// omits such a label, because the next release has another value.
func isRolloutLabel(key, value string) bool {
	return slices.Contains([]string{"blue", "green", "canary", "stable"}, value) && !slices.Contains(applicationLabels(), key)
}

// conventionalLabels returns the label keys that commonly identify a workload, in order of preference.
func conventionalLabels() []string {
	return append(applicationLabels(), "app.kubernetes.io/component", "component", "tier", "role", "app.kubernetes.io/instance", "release", "name")
}

// applicationLabels returns the conventional labels that name the application itself.
func applicationLabels() []string { return []string{"app.kubernetes.io/name", "app", "k8s-app", "run"} }

// compareLabelKeys sorts label keys with the conventional selector labels first.
func compareLabelKeys(a, b string) int {
	rank := func(key string) int {
		usual := conventionalLabels()
		if n := slices.Index(usual, key); n >= 0 {
			return n
		}
		return len(usual)
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(a, b))
}

// resolveTargets returns the distinct workloads that the targets match.
func (cs *clusterSnapshot) resolveTargets(wanted []Target) ([]*workload, error) {
	var all []*workload
	for _, t := range wanted {
		matches, before, here := flow.Glob(t.Workload), len(all), []string{}
		for _, wl := range cs.workloads {
			if wl.namespace != t.Namespace {
				continue
			}
			here = append(here, wl.shortName())
			named := t.Workload == "" || slices.ContainsFunc(wl.controllerNames, func(n string) bool {
				_, short, _ := strings.Cut(n, "/")
				return matches(n) || matches(short)
			})
			if named {
				all = append(all, wl)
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
	return slices.DeleteFunc(all, func(wl *workload) bool {
		again := seen[wl]
		seen[wl] = true
		return again
	}), nil
}
