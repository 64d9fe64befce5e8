package trial

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/policy/flow"
)

func TestOnlyAFinishedOrDeletedPodMayBecomeUnready(t *testing.T) {
	const succeeded = "containerStatuses: [{state: {terminated: {exitCode: 0}}}]"
	for object, want := range map[string]bool{
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Succeeded, " + succeeded + "}":                       true,
		"kind: Pod, spec: {restartPolicy: OnFailure}, status: {phase: Running, " + succeeded + "}":                     true,
		"kind: Pod, spec: {restartPolicy: Always}, status: {phase: Running, " + succeeded + "}":                        false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Failed, " + succeeded + "}":                          false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {terminated: {exitCode: 1}}}]}": false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {running: {}}}]}":               false,
		"kind: Pod, metadata: {deletionTimestamp: '2026-03-04T09:00:00Z'}, spec: {restartPolicy: Always}":              true,
		"kind: Node": false,
	} {
		var u unstructured.Unstructured
		if err := yaml.Unmarshal([]byte("{"+object+"}"), &u); err != nil {
			t.Fatal(err)
		}
		if got := isEnding(&u); got != want {
			t.Errorf("{%s}: got %t, want %t", object, got, want)
		}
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
