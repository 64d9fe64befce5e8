package localpod

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

func TestStartTrackerReportsOnlyPersistentFailures(t *testing.T) {
	type addCall struct {
		start, end int // in seconds; end is -1 while the ADD is still running
		err        error
	}
	broken, listed := errors.New("broken"), []Pod{{Namespace: "shop", Name: "web"}}
	twice := func(err error) []addCall { return []addCall{{0, 0, err}, {15, 15, err}} }
	for _, tt := range []struct {
		name   string
		adds   []addCall
		listed []Pod
		now    int
		want   string
	}{
		{"within the grace period", twice(broken), listed, 19, ""},
		{"persistent", twice(broken), listed, 20, "CNI ADD fails: broken"},
		{"during the next attempt", append(twice(broken), addCall{30, -1, nil}), listed, 31, "CNI ADD fails: broken"},
		{"repaired", append(twice(broken), addCall{30, 30, nil}), listed, 31, ""},
		{"no further attempt", twice(broken), nil, 45, ""},
		{"an old failure and a new one", []addCall{{0, 0, broken}, {100, 100, broken}}, listed, 101, ""},
		{"failing in the plugin", []addCall{{0, 0, nil}, {0, 0, broken}, {15, 15, nil}, {15, 15, broken}}, listed, 21, "broken"},
		{"hanging", []addCall{{0, -1, nil}}, listed, 20, "has not finished"},
		{"deleted during its ADD", []addCall{{0, 60, broken}}, nil, 61, ""},
		{"static pod without a mirror pod", []addCall{{0, 60, broken}, {72, -1, nil}}, nil, 73, "allow its mirror pod"},
		{"no free IP", twice(fmt.Errorf("allocate: %w", cni.ErrExhausted)), listed, 20, ""},
		{"reserved hostPort", twice(types.NewError(types.ErrInvalidNetworkConfig, "hostPort", "")), listed, 20, ""},
	} {
		var tracker StartTracker
		pod, at := cni.Pod{Namespace: "shop", Name: "web"}, func(s int) time.Time { return time.Unix(int64(1000+s), 0) }
		for _, a := range tt.adds {
			if tracker.Start(pod, at(a.start)); a.end >= 0 {
				tracker.Finish(pod, a.err, at(a.end))
			}
		}
		got := tracker.Problems(tt.listed, at(tt.now))
		if (len(got) == 0) != (tt.want == "") || !strings.Contains(fmt.Sprint(got), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, got, tt.want)
		}
	}
}

func TestStaticPodWithoutAMirrorPodIsReported(t *testing.T) {
	const hash, uuid = "3c7a9b1e5d2f4a6c8e0b1d3f5a7c9e2b", "3c7a9b1e-5d2f-4a6c-8e0b-1d3f5a7c9e2b"
	for _, tt := range []struct {
		uid                   string
		listed                []Pod
		wantRunning, wantHung int // expected problem counts for a running pod, and for a pod in its first ADD
	}{{hash, nil, 1, 1}, {hash, []Pod{{Namespace: "shop", Name: "web"}}, 0, 1}, {uuid, nil, 0, 0}} {
		var checker Checker
		var tracker StartTracker
		pod, start := cni.Pod{Namespace: "shop", Name: "web", UID: tt.uid}, time.Unix(1000, 0)
		node := Node{Pods: tt.listed, Attachments: []cni.Attachment{{Pod: pod, Complete: true}}}
		if early, _ := checker.Check(node, start); len(early) > 0 {
			t.Errorf("%+v: got %v within the grace period, want nothing", tt, early)
		}
		tracker.Start(pod, start)
		running, _ := checker.Check(node, start.Add(attachmentGracePeriod))
		if hung := tracker.Problems(tt.listed, start.Add(problems.Of(agentapi.CodePodStartFailing).Grace)); len(running) != tt.wantRunning || len(hung) != tt.wantHung {
			t.Errorf("%+v: got %v while it runs and %v while it starts", tt, running, hung)
		}
	}
}

func TestFailedAddOfForceDeletedPodIsNotReportedForItsSuccessor(t *testing.T) {
	for _, tt := range []struct {
		name      string
		adds      []string // the UID of each ADD; only those of the pod "failing" fail
		listedUID string
		want      int
	}{
		{"not deleted", []string{"failing"}, "failing", 1},
		{"successor before its ADD", []string{"failing"}, "healthy", 0},
		{"successor after several attempts", []string{"failing", "failing", "healthy"}, "healthy", 0},
		{"predecessor in an outdated list", []string{"healthy", "failing", "failing"}, "healthy", 1},
	} {
		var tracker StartTracker
		start, now := time.Unix(1000, 0), time.Unix(1060, 0)
		pod := func(uid string) cni.Pod { return cni.Pod{Namespace: "shop", Name: "db-0", UID: uid} }
		for _, uid := range tt.adds {
			tracker.Start(pod(uid), start)
		}
		for _, uid := range tt.adds {
			tracker.Finish(pod(uid), map[string]error{"failing": errors.New("timed out")}[uid], now)
		}
		if got := tracker.Problems([]Pod{{Namespace: "shop", Name: "db-0", UID: tt.listedUID}}, now); len(got) != tt.want {
			t.Errorf("%s: got %v, want %d problems", tt.name, got, tt.want)
		}
	}
}
