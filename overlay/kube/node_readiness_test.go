package kube

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/internal/task"
)

// taintedNode returns a Node that has the startup taint and NetworkUnavailable=True, plus an unrelated taint and
// condition.
func taintedNode() *corev1.Node {
	n := sampleNode()
	n.Spec.Taints = []corev1.Taint{{Key: notReadyTaint, Effect: corev1.TaintEffectNoExecute}, {Key: "other", Effect: corev1.TaintEffectNoSchedule},
		{Key: notReadyTaint, Effect: corev1.TaintEffectNoSchedule}}
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue},
		{Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionTrue, Reason: "NoRouteCreated"}}
	return n
}

// awaitMarkedReady waits until the Node is marked ready for pods and still has its unrelated taint and condition.
func awaitMarkedReady(t *testing.T, client *fake.Clientset) {
	t.Helper()
	var n *corev1.Node
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		var err error
		if n, err = client.CoreV1().Nodes().Get(t.Context(), "a", metav1.GetOptions{}); err != nil {
			t.Fatal(err)
		}
		if len(n.Spec.Taints) == 1 && n.Spec.Taints[0].Key == "other" && networkAvailable(n) &&
			slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool { return c.Type == corev1.NodeReady }) {
			return
		}
	}
	t.Fatalf("the Node was not marked ready: got taints %v, conditions %v", n.Spec.Taints, n.Status.Conditions)
}

// TestNodeNetworkIsMarkedAvailableOnlyWhenAgentIsReady checks that the Node is not marked ready while there is a reason
// to wait, and that it is marked again after another client reverts the condition or recreates the Node.
func TestNodeNetworkIsMarkedAvailableOnlyWhenAgentIsReady(t *testing.T) {
	ctx := t.Context()
	client := fake.NewClientset(taintedNode())
	refusals := atomic.Int32{}
	refusals.Store(2)
	client.PrependReactor("patch", "nodes", func(ktesting.Action) (bool, runtime.Object, error) {
		return refusals.Add(-1) >= 0, nil, errors.New("away")
	})
	n := startNodes(t, client)
	var changed task.Signal
	var enforces atomic.Bool
	runCtx, cancel := context.WithCancel(ctx)
	done := make(chan error)
	polled := make(chan struct{}, 100)
	go func() {
		done <- n.KeepNetworkReady(runCtx, func() []string {
			polled <- struct{}{}
			if enforces.Load() {
				return nil
			}
			return []string{"policy is not in the kernel"}
		}, changed.Subscribe())
	}()
	<-polled
	changed.Notify()
	<-polled
	if got := recordedPatches(client); len(got) != 0 {
		t.Fatalf("got patches %v before the node was ready, want none", got)
	}
	enforces.Store(true)
	changed.Notify()
	awaitMarkedReady(t, client)
	routes := taintedNode()
	routes.Spec.Taints = routes.Spec.Taints[1:2]
	if _, err := client.CoreV1().Nodes().Update(ctx, routes, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	awaitMarkedReady(t, client)
	if err := client.CoreV1().Nodes().Delete(ctx, "a", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := client.CoreV1().Nodes().Create(ctx, taintedNode(), metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	awaitMarkedReady(t, client)
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestMarkReadyKeepsConcurrentlyAddedTaints checks that the patch fails if a taint was added after the Node was read.
func TestMarkReadyKeepsConcurrentlyAddedTaints(t *testing.T) {
	client := fake.NewClientset(taintedNode())
	n := New(client, "a", slog.New(slog.DiscardHandler))
	old := taintedNode()
	old.Spec.Taints = old.Spec.Taints[:1]
	client.PrependReactor("get", "nodes", func(ktesting.Action) (bool, runtime.Object, error) { return true, old, nil })
	if err := n.markReady(t.Context()); err == nil || !strings.Contains(err.Error(), "remove taint "+notReadyTaint) {
		t.Errorf("got %v, want an error for patching an outdated list of taints", err)
	}
}
