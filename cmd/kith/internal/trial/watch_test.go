package trial

import (
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/policy/flow"
)

func TestOnlyAPodThatHasFinishedItsWorkMayBecomeUnready(t *testing.T) {
	const succeeded = "containerStatuses: [{state: {terminated: {exitCode: 0}}}]"
	for object, want := range map[string]bool{
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Succeeded, " + succeeded + "}":                       true,
		"kind: Pod, spec: {restartPolicy: OnFailure}, status: {phase: Running, " + succeeded + "}":                     true,
		"kind: Pod, spec: {restartPolicy: Always}, status: {phase: Running, " + succeeded + "}":                        false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Failed, " + succeeded + "}":                          false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {terminated: {exitCode: 1}}}]}": false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {running: {}}}]}":               false,
		"kind: Node": false,
	} {
		var u unstructured.Unstructured
		if err := yaml.Unmarshal([]byte("{"+object+"}"), &u); err != nil {
			t.Fatal(err)
		}
		if got := isCompleting(&u); got != want {
			t.Errorf("{%s}: got %t, want %t", object, got, want)
		}
	}
}

func TestOnlyAPodThatWasTerminatingBeforeTheTrialMayBecomeUnready(t *testing.T) {
	before := readiness{
		ready:       map[string]bool{"pod shop/old": true, "pod shop/replaced": true},
		terminating: map[string]bool{"pod shop/old": true},
	}
	now := readiness{
		ready:       map[string]bool{"pod shop/old": false, "pod shop/replaced": false},
		terminating: map[string]bool{"pod shop/old": true, "pod shop/replaced": true},
	}
	if got, want := now.regressionsSince(before), []string{"pod shop/replaced is no longer ready"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestConnectionOfADeletedPodIsNoProblem(t *testing.T) {
	for stray, want := range map[flow.Stray]bool{"": true, flow.StrayNoPod: false} {
		filter := denialFilter{policies: []string{"shop/deny"}, reported: map[string]bool{}}
		if got := filter.add(flow.Record{Verdict: flow.Denied, Stray: stray, Why: &flow.Why{IsolatedBy: filter.policies}}); got != want {
			t.Errorf("stray %q: got a problem %t, want %t", stray, got, want)
		}
	}
}
