package trial

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

func TestOnlyAPodThatHasFinishedItsWorkMayBecomeUnready(t *testing.T) {
	const succeeded = "containerStatuses: [{state: {terminated: {exitCode: 0}}}]"
	succeededBeside := func(other string) string {
		return "kind: Pod, spec: {restartPolicy: OnFailure}, status: {containerStatuses: [{state: {terminated: {exitCode: 0}}}, " + other + "]}"
	}
	for object, want := range map[string]bool{
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Succeeded, " + succeeded + "}":                       true,
		"kind: Pod, spec: {restartPolicy: OnFailure}, status: {phase: Running, " + succeeded + "}":                     true,
		"kind: Pod, spec: {restartPolicy: Always}, status: {phase: Running, " + succeeded + "}":                        false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {phase: Failed, " + succeeded + "}":                          false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {terminated: {exitCode: 1}}}]}": false,
		"kind: Pod, spec: {restartPolicy: Never}, status: {containerStatuses: [{state: {running: {}}}]}":               false,
		"kind: Node": false,

		succeededBeside("{ready: true, state: {running: {}}}"):            true,
		succeededBeside("{state: {running: {}}}"):                         false,
		succeededBeside("{state: {waiting: {reason: CrashLoopBackOff}}}"): false,
		succeededBeside("{state: {terminated: {exitCode: 1}}}"):           false,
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

// readPods returns the readiness that a trial reads from an API server that lists the given pods.
func readPods(t *testing.T, pods ...string) readiness {
	t.Helper()
	list, err := yaml.YAMLToJSON([]byte("{apiVersion: v1, kind: PodList, items: [" + strings.Join(pods, ",") + "]}"))
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(list)
	}))
	defer server.Close()
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	r := readReadiness(t.Context(), client, []cluster.Resource{cluster.Pods})
	if r.err != nil {
		t.Fatal(r.err)
	}
	return r
}

func TestOnlyAPodThatWasTerminatingBeforeTheTrialMayBecomeUnready(t *testing.T) {
	const deleted = "deletionTimestamp: '2026-03-04T09:00:00Z'"
	pod := func(name, uid, metadata, ready string) string {
		return fmt.Sprintf("{metadata: {namespace: shop, name: %s, uid: %s, %s}, status: {conditions: [{type: Ready, status: '%s'}]}}", name, uid, metadata, ready)
	}
	before := readPods(t, pod("old", "a", deleted, "True"), pod("deleted-later", "b", "", "True"), pod("reused-name", "c", deleted, "True"))
	now := readPods(t, pod("old", "a", deleted, "False"), pod("deleted-later", "b", deleted, "False"), pod("reused-name", "d", "", "False"))
	want := []string{"pod shop/deleted-later is no longer ready", "pod shop/reused-name is no longer ready"}
	if got := now.regressionsSince(before); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestConnectionOfADeletedPodIsNoProblem(t *testing.T) {
	for stray, want := range map[flow.Stray]bool{"": true, flow.StrayNoPod: false} {
		filter := denialFilter{policies: []string{"shop/deny"}, reported: map[string]bool{}}
		if got := filter.add(flow.Record{Verdict: flow.Denied, Stray: stray, Decision: &flow.Decision{IsolatedBy: filter.policies}}); got != want {
			t.Errorf("stray %q: got a problem %t, want %t", stray, got, want)
		}
	}
}
