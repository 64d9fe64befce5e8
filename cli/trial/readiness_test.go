package trial

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/internal/task"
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

		succeededBeside("{ready: true, state: {running: {}}}"):            true,
		succeededBeside("{state: {running: {}}}"):                         false,
		succeededBeside("{state: {waiting: {reason: CrashLoopBackOff}}}"): false,
		succeededBeside("{state: {terminated: {exitCode: 1}}}"):           false,
	} {
		var pod corev1.Pod
		if err := yaml.Unmarshal([]byte("{"+object+"}"), &pod); err != nil {
			t.Fatal(err)
		}
		if got := isCompleting(&pod); got != want {
			t.Errorf("{%s}: got %t, want %t", object, got, want)
		}
	}
}

func podWithReadiness(uid types.UID, ready corev1.ConditionStatus) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web", UID: uid},
		Status:     corev1.PodStatus{Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: ready}}},
	}
}

func TestOnlyAnObjectThatWasReadyAndNotTerminatingRegresses(t *testing.T) {
	terminating := func(p *corev1.Pod) *corev1.Pod { p.DeletionTimestamp = new(metav1.Now()); return p }
	node := func(ready corev1.ConditionStatus) *corev1.Node {
		return &corev1.Node{Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}}}
	}
	completed := podWithReadiness("a", "False")
	completed.Status.ContainerStatuses = []corev1.ContainerStatus{{State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{}}}}
	for _, tt := range []struct {
		name        string
		before, now runtime.Object
		want        bool
	}{
		{"terminating before", terminating(podWithReadiness("a", "True")), terminating(podWithReadiness("a", "False")), false},
		{"deleted later", podWithReadiness("a", "True"), terminating(podWithReadiness("a", "False")), true},
		{"reused name", terminating(podWithReadiness("a", "True")), podWithReadiness("b", "False"), true},
		{"unready before", podWithReadiness("a", "False"), podWithReadiness("a", "False"), false},
		{"completed", podWithReadiness("a", "True"), completed, false},
		{"ready node", node("True"), node("True"), false},
		{"silent node", node("True"), node("Unknown"), true},
	} {
		before, got := readinessOf(tt.before), false
		w := readinessWatch{before: map[string]readiness{before.name: before}}
		if w.check(readinessOf(tt.now), func(string) { got = true }); got != tt.want {
			t.Errorf("%s: got a problem %t, want %t", tt.name, got, tt.want)
		}
	}
}

// failingPod is a resource with one pod, which is ready at version 1, and unready at version 2 from failsAt on.
type failingPod struct {
	failsAt   time.Time
	fault     string
	fullLists int
	listTime  time.Duration
}

func (f *failingPod) current() *corev1.Pod {
	pod, version := podWithReadiness("a", "True"), 1
	if !time.Now().Before(f.failsAt) {
		pod, version = podWithReadiness("a", "False"), 2
	}
	pod.ResourceVersion = strconv.Itoa(version)
	return pod
}

func (f *failingPod) List(ctx context.Context, o metav1.ListOptions) (paging.List, error) {
	pod := f.current()
	if f.fault == "stale cache" && pod.ResourceVersion == "2" {
		return nil, errors.New("etcd is down")
	}
	if o.Limit > 1 {
		f.fullLists++
		if task.Sleep(ctx, f.listTime); ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	return &corev1.PodList{ListMeta: metav1.ListMeta{ResourceVersion: pod.ResourceVersion}, Items: []corev1.Pod{*pod}}, nil
}

func (f *failingPod) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	if f.fault == "forbidden" {
		return nil, errors.New("forbidden")
	}
	events := make(chan watch.Event, 1)
	go func() {
		defer close(events)
		switch f.fault {
		case "closed":
		case "silent":
			<-ctx.Done()
		case "expired":
			events <- watch.Event{Type: watch.Error, Object: &metav1.Status{}}
		default:
			task.Sleep(ctx, time.Duration(*o.TimeoutSeconds)*time.Second)
			if pod := f.current(); pod.ResourceVersion != o.ResourceVersion && f.fault == "" {
				events <- watch.Event{Type: watch.Modified, Object: pod}
			}
		}
	}()
	return watch.NewProxyWatcher(events), nil
}

func TestUnreadyPodIsReportedWhateverHappensToTheWatch(t *testing.T) {
	const unready, duration = "pod shop/web is no longer ready", 61 * time.Second
	const periods = int(duration/watchPeriod) + 1
	for _, tt := range []struct {
		fault, want string
		maxLists    int
	}{
		{"", unready, 0},
		{"forbidden", unready, periods},
		{"closed", unready, periods},
		{"expired", unready, periods},
		{"silent", unready, periods},
		{"stale cache", "the API server is not responding: list pods: etcd is down", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			pods := &failingPod{failsAt: time.Now().Add(duration - 2*watchPeriod), fault: tt.fault}
			w := &readinessWatch{resource: cluster.Pods, client: pods, timeout: 2 * watchPeriod}
			if err := w.readBefore(t.Context()); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), duration)
			defer cancel()
			var got []string
			w.follow(ctx, func(text string) {
				if ctx.Err() == nil {
					got = append(got, text)
				}
			})
			if want := []string{tt.want}; !slices.Equal(slices.Compact(got), want) {
				t.Errorf("fault %q: got %q, want %q", tt.fault, got, want)
			}
			if lists := pods.fullLists - 1; lists > tt.maxLists {
				t.Errorf("fault %q: got %d lists after the first, want at most %d", tt.fault, lists, tt.maxLists)
			}
			if got := lastRegressions(t.Context(), []*readinessWatch{w}, trialPlan{confirmBy: time.Now(), firstExpiry: time.Now().Add(time.Minute)}); !slices.Equal(got, []string{tt.want}) {
				t.Errorf("fault %q: got %q from the last check, want %q", tt.fault, got, tt.want)
			}
		})
	}
}

func TestLastListIsRecentAndLeavesTimeToConfirm(t *testing.T) {
	const unready, margin = "pod shop/web is no longer ready", 30 * time.Second
	for _, tt := range []struct {
		firstList, laterLists, wantDelay time.Duration
		want                             string
	}{
		{0, 0, 0, unready},
		{40 * time.Second, 40 * time.Second, 0, unready},
		{40 * time.Second, time.Second, 0, unready},
		{time.Second, 40 * time.Second, margin / 2, "the API server is not responding: list pods: context deadline exceeded"},
	} {
		synctest.Test(t, func(t *testing.T) {
			confirmBy := time.Now().Add(4 * time.Minute)
			pods := &failingPod{failsAt: confirmBy.Add(-tt.laterLists), listTime: tt.firstList}
			w := &readinessWatch{resource: cluster.Pods, client: pods}
			if err := w.readBefore(t.Context()); err != nil {
				t.Fatal(err)
			}
			pods.listTime = tt.laterLists
			got := lastRegressions(t.Context(), []*readinessWatch{w}, trialPlan{confirmBy: confirmBy, firstExpiry: confirmBy.Add(margin)})
			if !slices.Equal(got, []string{tt.want}) {
				t.Errorf("lists of %s, then %s: got %q, want %q", tt.firstList, tt.laterLists, got, tt.want)
			}
			if delay := time.Since(confirmBy); delay != tt.wantDelay {
				t.Errorf("lists of %s, then %s: got the result %s after the deadline, want %s", tt.firstList, tt.laterLists, delay, tt.wantDelay)
			}
		})
	}
}

func TestFasterLastListDoesNotFailOrDelayAQuietTrial(t *testing.T) {
	for _, tt := range []struct{ firstList, laterLists, margin time.Duration }{
		{40 * time.Second, 30 * time.Second, 30 * time.Second},
		{12 * time.Second, 9 * time.Second, 12 * time.Second},
		{12 * time.Second, 8 * time.Second, 12 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			confirmBy := time.Now().Add(4 * tt.margin)
			pods := &failingPod{failsAt: confirmBy.Add(time.Hour), listTime: tt.firstList}
			w := &readinessWatch{resource: cluster.Pods, client: pods}
			if err := w.readBefore(t.Context()); err != nil {
				t.Fatal(err)
			}
			pods.listTime = tt.laterLists
			got := lastRegressions(t.Context(), []*readinessWatch{w}, trialPlan{confirmBy: confirmBy, firstExpiry: confirmBy.Add(tt.margin)})
			if len(got) > 0 {
				t.Errorf("lists of %s, then %s: got %q, want no problem", tt.firstList, tt.laterLists, got)
			}
			if delay := time.Since(confirmBy); delay > 0 {
				t.Errorf("lists of %s, then %s: got the result %s after the deadline, want no delay", tt.firstList, tt.laterLists, delay)
			}
		})
	}
}

func TestProblemDuringTheLastCheckPreventsTheConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		problems := make(chan string, 1)
		c := confirmation{plan: trialPlan{confirmBy: time.Now()}, problems: problems, keepIfNoProblems: true, report: func(string) {}}
		c.findMissedProblems = func() []string {
			problems <- "pod shop/web is no longer ready"
			return nil
		}
		if keep, count := c.wait(t.Context()); keep || count != 1 {
			t.Errorf("got kept %t with %d problems, want false with 1", keep, count)
		}
	})
}
