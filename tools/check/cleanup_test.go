package main

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestCleanupFollowsOnlyAnUnfinishedClusterStage(t *testing.T) {
	for _, tt := range []struct {
		situation, stage string
		result           stageResult
		want             bool
	}{
		{"passed", "faults", stageResult{elapsed: time.Minute}, false},
		{"interrupted", "faults", stageResult{elapsed: time.Minute, err: context.Canceled}, true},
		{"crashed", "kind", stageResult{elapsed: time.Minute, err: errors.New("exit status 2")}, true},
		{"interrupted before its start", "faults", stageResult{err: context.Canceled}, false},
		{"without root", "faults", stageResult{elapsed: time.Millisecond, err: cannotRunError{}}, false},
		{"failed without a cluster", "compat", stageResult{elapsed: time.Minute, err: errors.New("exit status 1")}, false},
	} {
		if got := mayHaveLeftClusters(mustSelect(t, tt.stage), []stageResult{tt.result}); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.situation, got, tt.want)
		}
	}
}
