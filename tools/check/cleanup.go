package main

import "context"

// cleanupStage takes down the clusters of tests that have exited. A cluster's nodes outlive their test, and a test that
// is interrupted, panics or times out does not run its own cleanup.
func cleanupStage() stage {
	return stage{name: "cleanup", description: "taking down the clusters that tests have left", run: func(ctx context.Context, r runner) error {
		return r.run(ctx, command{dir: "e2e", args: []string{"go", "run", "./cmd/cleanup"}})
	}}
}

// mayHaveLeftClusters reports whether a stage with clusters has started, and has then failed or been interrupted.
func mayHaveLeftClusters(plan []stage, results []stageResult) bool {
	for i, s := range plan {
		hasStarted := results[i].elapsed > 0
		if s.isE2E() && hasStarted && results[i].status() == statusFailed {
			return true
		}
	}
	return false
}
