package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kube/apiwatch"
)

func TestInputProblemsDependOnWhatIsLost(t *testing.T) {
	now, missing := time.Now(), apierrors.NewNotFound(corev1.Resource("any"), "")
	for _, tt := range []struct {
		state apiwatch.State
		want  string
	}{
		{apiwatch.State{Name: apiwatch.Pods, Digest: "1", Checked: now, Err: errors.New("brief")}, ""},
		{apiwatch.State{Name: apiwatch.Pods}, ""},
		{apiwatch.State{Name: apiwatch.Pods, Digest: "1"}, "error InputStale"},
		{apiwatch.State{Name: "services", Digest: "1", Auxiliary: true}, "warning InputStale"},
		{apiwatch.State{Name: apiwatch.Pods, Digest: "1", Checked: now, ListsWithoutWatch: maxListsWithoutWatch}, "warning InputStale"},
		{apiwatch.State{Name: apiwatch.NodeFirewalls, Err: missing}, "error CRDMissing"},
		{apiwatch.State{Name: apiwatch.ClusterNetworkPolicies, Digest: "0", Err: missing}, "error CRDMissing"},
		{apiwatch.State{Name: apiwatch.ClusterNetworkPolicies, Err: missing}, "warning CRDMissing"},
	} {
		got := ""
		for _, p := range inputProblems([]apiwatch.State{tt.state}, func(s apiwatch.State) bool { return s.Checked.IsZero() }) {
			if got += fmt.Sprint(p.Severity, " ", p.Code); !strings.Contains(p.Detail, tt.state.Name) {
				t.Errorf("got %q, want it to name %s", p.Detail, tt.state.Name)
			}
		}
		if got != tt.want {
			t.Errorf("%+v: got %q, want %q", tt.state, got, tt.want)
		}
	}
}

func TestInputDigestIsReportedOnlyOnceItIsInTheKernel(t *testing.T) {
	write := make(chan struct{})
	tracker := inputTracker{
		monitor:      apiwatch.Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return 1 }},
		awaitWritten: func(context.Context) error { <-write; return nil },
		isWriting:    func() bool { return true },
	}
	nodes := apiwatch.NewInformer(fake.NewClientset().CoreV1().Nodes(), apiwatch.Options{Name: apiwatch.Nodes}, func(_, _ any) {})
	go nodes.Run(tracker.monitor.WithContext(t.Context()))
	kithtest.Eventually(t, "the first list", func() bool { return nodes.State().Digest != "" })
	if got := tracker.inputs(t.Context()); len(got) != 1 || got[0].Digest != "" {
		t.Errorf("before the write: got %+v, want one input without a digest", got)
	}
	close(write)
	kithtest.Eventually(t, "the digest of the list", func() bool { return tracker.inputs(t.Context())[0].Digest == nodes.State().Digest })
}

// A creation and a deletion leave the digest as it was, while the kernel may have only the creation.
func TestInputAgeIgnoresChecksThatTheKernelHasNotFollowed(t *testing.T) {
	simulateAPI(t, "1m", func(s *apiSimulation) {
		tracker := inputTracker{monitor: apiwatch.Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return 1 }}, isWriting: func() bool { return true }}
		written := make(chan struct{}, 1)
		tracker.awaitWritten = func(context.Context) error {
			select {
			case <-written:
				return nil
			case <-s.Context().Done():
				return s.Context().Err()
			}
		}
		client := kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://model.invalid", Transport: s.modelAPIServer, QPS: -1})
		policies := apiwatch.NewInformer(client.NetworkingV1().NetworkPolicies(""), apiwatch.Options{Name: apiwatch.NetworkPolicies}, func(_, _ any) {})
		go policies.Run(tracker.monitor.WithContext(s.Context()))
		time.Sleep(time.Second)
		written <- struct{}{}
		tracker.inputs(s.Context())
		s.allow("p", 1, 0)
		s.deletePolicy("p")
		time.Sleep(time.Minute)
		if got := tracker.inputs(s.Context())[0].AgeSeconds; got < 60 {
			t.Errorf("before the write: got an age of %v seconds, want at least 60", got)
		}
		close(written)
		if got := tracker.inputs(s.Context())[0].AgeSeconds; got > 40 {
			t.Errorf("after the write: got an age of %v seconds, want that of the last check", got)
		}
	})
}
