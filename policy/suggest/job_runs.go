package suggest

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/podlabels"
)

// A run is a pod of a Job, or a pod without a built-in controller. Workflow engines and CI runners start one for each
// task, with a new name and with labels that identify that execution.

var (
	// runLabelKey matches the label keys that identify an execution, such as Airflow's run_id and try_number or
	// Tekton's tekton.dev/taskRun.
	runLabelKey = regexp.MustCompile(`(^|[-_./])(?i:run|runid|uid|uuid|try|attempt|build|execution|timestamp)([-_.]|$)|[a-z](Run|UID)`)
	// generatedValue matches a text with a number in it, or with the suffix that the API server appends to a
	// generateName.
	generatedValue = regexp.MustCompile(`(^|[-_.])\d|\d{3}|\d[a-z]+\d|-[bcdfghjklmnpqrstvwxz24-9]{5}$`)
)

// isRunName reports whether a result of workloadName belongs to a run.
func isRunName(name string) bool {
	return strings.HasPrefix(name, "Pod/") || strings.HasPrefix(name, "Job/")
}

// withoutRunLabels returns the pods of one namespace without the labels that the next run will not share. A label is
// one of these because of its key, or because only finished runs had one of its values, and that value looks generated.
func withoutRunLabels(pods []identity.Pod, isLive map[identity.PodKey]bool) []identity.Pod {
	liveLabels, perRun := map[[2]string]bool{}, map[string]bool{}
	for _, p := range pods {
		for key, value := range p.Labels {
			liveLabels[[2]string{key, value}] = liveLabels[[2]string{key, value}] || isLive[p.Key()]
		}
	}
	for _, p := range pods {
		if !isRunName(workloadName(p)) {
			continue
		}
		for key, value := range p.Labels {
			if key != podlabels.JobName && !slices.Contains(applicationLabels(), key) && (runLabelKey.MatchString(key) || !liveLabels[[2]string{key, value}] && generatedValue.MatchString(value)) {
				perRun[key] = true
			}
		}
	}
	out := slices.Clone(pods)
	for i, p := range out {
		if isRunName(workloadName(p)) {
			out[i].Labels = maps.Clone(p.Labels)
			maps.DeleteFunc(out[i].Labels, func(key, _ string) bool { return perRun[key] })
		}
	}
	return out
}

// noteUnconfirmedSelectors reports each selector in the policies that depends on an unconventional label of a single
// finished run. Only a second run can show that the label stays the same.
func (r *Result) noteUnconfirmedSelectors() {
	for _, t := range r.allowedTraffic {
		for _, w := range []*workload{t.from.workload, t.to.workload} {
			if w == nil || w.isRunning || len(w.pods) > 1 || !isRunName(w.controllerNames[0]) {
				continue
			}
			requirements, _ := w.selector.Requirements()
			for _, q := range requirements {
				if len(q.ValuesUnsorted()) > 0 && q.Key() != podlabels.JobName && !slices.Contains(conventionalLabels(), q.Key()) {
					r.addUndecided("%s is selected by %s, which the next run may not have; check the selector, or give the pods a label such as app", w, &q)
				}
			}
		}
	}
}

// withoutOtherApplications narrows the selector of runs whose labels other pods have too. A Helm hook often has only
// its release's labels, and would otherwise merge the whole release into one workload.
func withoutOtherApplications(selector labels.Selector, pods, others []identity.Pod) labels.Selector {
	if slices.ContainsFunc(pods, func(p identity.Pod) bool { return p.Labels[podlabels.JobName] == "" && !isRunName(workloadName(p)) }) {
		return selector
	}
	count := func(all []identity.Pod, key string) (n int) {
		for _, p := range all {
			if labels.Set(p.Labels).Has(key) {
				n++
			}
		}
		return n
	}
	for _, key := range applicationLabels() {
		if absent, err := labels.NewRequirement(key, selection.DoesNotExist, nil); err == nil && count(pods, key) == 0 && count(others, key) > 0 {
			selector = selector.Add(*absent)
		}
	}
	return selector
}
