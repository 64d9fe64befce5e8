package connectivity

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/echo"
)

// fakeCluster is a cluster whose pods start immediately and reply as expected, except for the configured faults.
type fakeCluster struct {
	*fake.Clientset
	test          *Test
	brokenCheck   string // name of a check whose connections fail
	brokenNode    string // name of a node whose pods do not start
	policyCreated chan struct{}
	bytesSent     atomic.Int64
	messages      []string
}

func newFakeCluster(t *testing.T, objects ...runtime.Object) *fakeCluster {
	for _, name := range []string{"n1", "n2", "n3"} {
		objects = append(objects, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.NodeSpec{Unschedulable: name == "n3"},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2." + name[1:]}}}})
	}
	w := &fakeCluster{Clientset: fake.NewClientset(objects...), policyCreated: make(chan struct{})}
	number := 0
	w.PrependReactor("create", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		number++
		switch o := a.(clienttesting.CreateAction).GetObject().(type) {
		case *corev1.Namespace:
			o.UID, o.CreationTimestamp = "own", metav1.Now()
		case *corev1.Service:
			o.Spec.ClusterIPs = []string{fmt.Sprint("10.96.0.", number)}
		case *corev1.Pod:
			if node := o.Spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[0].MatchFields[0].Values[0]; node == w.brokenNode {
				o.Status.ContainerStatuses = []corev1.ContainerStatus{{State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}}}
				break
			}
			o.Status = corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: fmt.Sprint("10.244.0.", number)}},
				Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}}
		}
		if a.GetResource().Resource == "networkpolicies" {
			close(w.policyCreated)
		}
		return false, nil, nil
	})
	w.PrependReactor("delete-collection", "pods", func(a clienttesting.Action) (bool, runtime.Object, error) {
		list, err := w.Tracker().List(a.GetResource(), corev1.SchemeGroupVersion.WithKind("Pod"), a.GetNamespace())
		if err != nil {
			return true, nil, err
		}
		for _, pod := range list.(*corev1.PodList).Items {
			err = errors.Join(err, w.Tracker().Delete(a.GetResource(), a.GetNamespace(), pod.Name))
		}
		return true, nil, err
	})
	return w
}

func (f *fakeCluster) agentReports(context.Context) ([]Agent, error) {
	var all []Agent
	for _, node := range []string{"n1", "n2", "n3"} {
		r := &agentapi.Report{Node: node, Ready: true, EncryptPodsToNodes: true, GuardDrops: []agentapi.DropCount{{Cause: "leaves-in-clear"}}}
		for _, other := range []string{"n1", "n2", "n3"} {
			if other != node {
				r.Peers = append(r.Peers, agentapi.Peer{Node: other, TxBytes: f.bytesSent.Load(), PodsToNodeEncrypted: true})
			}
		}
		all = append(all, Agent{Node: node, Report: r})
	}
	return all, nil
}

// fakeEchoClient simulates the kith-echo client in a pod. It gives every request the expected reply, except that the
// requests of f.brokenCheck fail.
func (f *fakeCluster) fakeEchoClient(_ context.Context, _, pod string, in io.Reader, out io.Writer) error {
	var requests []echo.Request
	if err := json.NewDecoder(in).Decode(&requests); err != nil {
		return err
	}
	cut, left := establishedChecks(f.test.topology)
	wanted := slices.Concat(basicChecks(f.test.topology), []check{throughputCheck(f.test.topology)}, policyChecks(f.test.topology), []check{cut, left})
	lines := json.NewEncoder(out)
	for i, req := range requests {
		r := echo.Reply{Index: i, Unresponsive: req.Kind == echo.ExpectBlocked, Duration: time.Second, Bytes: 1e6}
		for _, c := range wanted {
			for _, way := range c.Connections {
				if way.Pod != pod || way.Request != req {
					continue
				}
				if c.Name == f.brokenCheck {
					r.Error = "no answer"
				}
				if len(way.Servers) > 0 {
					r.Server = way.Servers[0]
				}
				if len(way.Source) > 0 {
					r.ClientAddress = way.Source[0].String() + ":1"
				}
			}
		}
		f.bytesSent.Add(req.Bytes)
		_ = lines.Encode(r)
	}
	if requests[0].Kind == echo.HoldOpen {
		<-f.policyCreated
		for i, req := range requests {
			if strings.HasSuffix(req.Address, ":8080") {
				_ = lines.Encode(echo.Reply{Index: i, Unresponsive: true})
			}
		}
		_, _ = io.Copy(io.Discard, in) // the real client exits when its input is closed
	}
	return nil
}

// runTest runs all checks on the fake cluster, and then removes the test namespace.
func (f *fakeCluster) runTest(t *testing.T, ctx context.Context) (r Report, err error) {
	t.Helper()
	f.test, err = Prepare(ctx, Cluster{
		Core: f.CoreV1(), Networking: f.NetworkingV1(), Agents: f.agentReports, RunClient: f.fakeEchoClient,
		ExplainFailure: func(_ context.Context, from, to string) string { return from + " does not reach " + to },
	}, Options{Timeout: time.Minute, Image: "kith", OnProgress: func(text string) { f.messages = append(f.messages, text) }, OnResult: func(Result) {}})
	if err == nil {
		r, err = f.test.Run(ctx)
	}
	if f.test != nil {
		if err := f.test.Remove(t.Context()); err != nil {
			t.Error(err)
		}
	}
	return r, err
}

// namespaceNames returns the names of the existing namespaces.
func (f *fakeCluster) namespaceNames(t *testing.T) []string {
	t.Helper()
	list, err := f.CoreV1().Namespaces().List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, n := range list.Items {
		all = append(all, n.Name)
	}
	return all
}

// nonPassingOutcomes lists the title and outcome of each check that did not pass.
func nonPassingOutcomes(r Report) string {
	var all []string
	for _, result := range r.Results {
		if result.Outcome != Passed {
			all = append(all, fmt.Sprintf("%s: %s", result.Title, result.Outcome))
		}
	}
	return strings.Join(all, "\n")
}

// healthyOutcomes is the result of nonPassingOutcomes for a fake cluster without faults.
const healthyOutcomes = "pods on the other nodes: not run\npod → pod over IPv6: not run\npod → external: not run\nthroughput of one connection: measured"

func TestRunReportsFailedAndSkippedChecks(t *testing.T) {
	for _, tt := range []struct{ name, brokenCheck, brokenNode, want string }{
		{"good", "", "", healthyOutcomes},
		{"ClusterIP connections fail", ClusterIP, "", strings.Replace(healthyOutcomes, "pod → external", "pod → ClusterIP over TCP and UDP: failed\npod → external", 1)},
		{"all pod-to-pod connections fail", Pods, "", "pods on the other nodes: not run\npod → pod over IPv6: not run\npod → pod over TCP: failed\npod → pod over UDP: failed\nall other checks: not run"},
		{"pods do not start on one node", "", "n2", "pods start on each node: failed\npods on the other nodes: not run\npod → pod on another node: not run\npod → pod over IPv6: not run\n" +
			"pod → external: not run\npod-to-pod traffic is encrypted: not run\nthroughput of one connection: measured"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newFakeCluster(t)
			w.brokenCheck, w.brokenNode = tt.brokenCheck, tt.brokenNode
			r, err := w.runTest(t, t.Context())
			if err != nil || nonPassingOutcomes(r) != tt.want || r.Passed != (tt.name == "good") {
				t.Errorf("%v, passed %v:\n%s\nwant:\n%s", err, r.Passed, nonPassingOutcomes(r), tt.want)
			}
			if left := w.namespaceNames(t); len(left) > 0 {
				t.Errorf("got namespaces %v, want none", left)
			}
		})
	}
}

// TestOnlyAbandonedNamespacesAreDeleted checks that a run deletes the namespace of a killed run, but not that of a live
// run or one without the test label.
func TestOnlyAbandonedNamespacesAreDeleted(t *testing.T) {
	old, now := metav1.NewTime(time.Now().Add(-time.Hour)), metav1.Now()
	namespace := func(name string, labels map[string]string, signs ...metav1.ManagedFieldsEntry) *corev1.Namespace {
		return &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels, CreationTimestamp: old, ManagedFields: signs}}
	}
	own := map[string]string{testNamespaceLabel: "true"}
	w := newFakeCluster(t, namespace("kith-test-dead", own), namespace("kith-test-alive", own, metav1.ManagedFieldsEntry{Time: &now}), namespace("kith-test-else", nil))
	if _, err := w.runTest(t, t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := w.namespaceNames(t); !slices.Equal(got, []string{"kith-test-alive", "kith-test-else"}) {
		t.Errorf("got namespaces %v, want kith-test-alive and kith-test-else", got)
	}
	if !slices.Contains(w.messages, "deleted namespaces left by an earlier test: kith-test-dead") {
		t.Errorf("got messages %q, want one about kith-test-dead", w.messages)
	}
}

// TestInterruptedRunLeavesNoNamespace checks that the namespace is deleted regardless of when the run is interrupted.
func TestInterruptedRunLeavesNoNamespace(t *testing.T) {
	for _, resource := range []string{"namespaces", "serviceaccounts", "services", "pods", "networkpolicies"} {
		w := newFakeCluster(t)
		ctx, cancel := context.WithCancel(t.Context())
		w.PrependReactor("create", resource, func(clienttesting.Action) (bool, runtime.Object, error) {
			cancel()
			if resource == "networkpolicies" {
				close(w.policyCreated) // unblock the fake clients that wait for the policy
			}
			return resource != "namespaces", nil, errors.New("interrupted")
		})
		if _, err := w.runTest(t, ctx); err == nil {
			t.Errorf("interrupted at %s: no error", resource)
		}
		if left := w.namespaceNames(t); len(left) > 0 {
			t.Errorf("interrupted at %s: got namespaces %v, want none", resource, left)
		}
	}
}

func TestOnlyTestedNodesAreAskedForReports(t *testing.T) {
	f := newFakeCluster(t)
	var asked []string
	c := Cluster{
		Core: f.CoreV1(), Networking: f.NetworkingV1(), RunClient: f.fakeEchoClient,
		Agents: func(context.Context) ([]Agent, error) { return []Agent{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}, nil },
		Reports: func(ctx context.Context, nodes []string) ([]Agent, error) {
			asked = append(asked, nodes...)
			return f.agentReports(ctx)
		},
	}
	var err error
	f.test, err = Prepare(t.Context(), c, Options{Nodes: []string{"*2"}, Timeout: time.Minute, OnProgress: func(string) {}, OnResult: func(Result) {}})
	if err != nil {
		t.Fatal(err)
	}
	r, err := f.test.Run(t.Context())
	if err := errors.Join(err, f.test.Remove(t.Context())); err != nil || !r.Passed {
		t.Errorf("got error %v and outcomes %q, want a pass", err, nonPassingOutcomes(r))
	}
	// The tunnel check compares the counters from before and after the traffic.
	if want := []string{"n2", "n2"}; !slices.Equal(asked, want) {
		t.Errorf("got requests to %q, want %q", asked, want)
	}
}
