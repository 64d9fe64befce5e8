package cluster

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// clustersWithSameName returns a cluster that has claimed its name for owner, and a cluster that wants the same name.
func clustersWithSameName(t *testing.T, owner Process) (first, second *Cluster) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "zzroom")
	first = &Cluster{Spec: Spec{Name: "zzroom", Owner: owner}, dir: dir, progress: io.Discard}
	second = &Cluster{Spec: Spec{Name: "zzroom", Owner: CurrentProcess()}, dir: dir, progress: io.Discard}
	t.Cleanup(first.releaseName)
	t.Cleanup(second.releaseName)
	if err := first.claimName(t.Context()); err != nil {
		t.Fatal(err)
	}
	return first, second
}

func parentProcess() Process {
	start, _ := readProcStat(os.Getppid())
	return Process{PID: os.Getppid(), Start: start}
}

func TestSecondClusterWaitsUntilTheFirstIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := clustersWithSameName(t, parentProcess())
		var progress strings.Builder
		second.progress = &progress
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		claimed := make(chan error, 1)
		go func() { claimed <- second.claimName(ctx) }()
		time.Sleep(time.Minute)
		if len(claimed) > 0 {
			t.Fatalf("got the result %v while the first cluster is up, want a wait", <-claimed)
		}
		if err := errors.Join(first.Down(), <-claimed); err != nil {
			t.Fatal(err)
		}
		if got := progress.String(); strings.Count(got, "NOTICE: waiting") != 1 {
			t.Errorf("got %q, want one notice", got)
		}
	})
}

func TestWaitForNameEndsWithItsContext(t *testing.T) {
	_, second := clustersWithSameName(t, parentProcess())
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := second.claimName(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}

func TestNameThatNoOtherProcessWillReleaseIsRefused(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, rivalOfSelf := clustersWithSameName(t, CurrentProcess())
	kept, rivalOfKept := clustersWithSameName(t, Process{})
	kept.releaseName() // make cluster-up has exited
	for want, c := range map[string]*Cluster{"this process uses it": rivalOfSelf, "take it down first": rivalOfKept} {
		for range 2 { // a refusal must not keep the lock
			if err := c.claimName(ctx); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}
