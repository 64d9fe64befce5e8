package main

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
)

// runPlan runs the stages, and returns their results in the same order.
//
// Two workers share the list: one takes stages from its start, and the other from its end, until they meet. Neither is
// idle while a stage waits, however fast the machine and its caches are. A third worker takes the stages that mostly
// wait for timers. The stages that must run alone follow.
func (r runner) runPlan(ctx context.Context, plan []stage) []stageResult {
	results := make([]stageResult, len(plan))
	taken := make([]atomic.Bool, len(plan))
	// Runs of one stage with different options must not overlap, because they use the same cluster name.
	locks := map[string]*sync.Mutex{}
	for _, s := range plan {
		locks[s.subject()] = &sync.Mutex{}
	}
	var workers sync.WaitGroup
	work := func(order iter.Seq2[int, stage], takes func(stage) bool) {
		for i, s := range order {
			if !s.alone && takes(s) && !taken[i].Swap(true) {
				locks[s.subject()].Lock()
				results[i] = r.runOrResume(ctx, s)
				locks[s.subject()].Unlock()
			}
		}
	}
	isBusy := func(s stage) bool { return !s.mostlyWaits }
	workers.Go(func() { work(slices.All(plan), isBusy) })
	workers.Go(func() { work(slices.Backward(plan), isBusy) })
	workers.Go(func() { work(slices.All(plan), func(s stage) bool { return s.mostlyWaits }) })
	workers.Wait()
	for i, s := range plan {
		if s.alone {
			results[i] = r.runOrResume(ctx, s)
		}
	}
	return results
}

// runOrResume runs a stage and records its result. When resuming, it returns a recorded pass instead.
func (r runner) runOrResume(ctx context.Context, s stage) stageResult {
	if r.results == nil {
		return r.runStage(ctx, s)
	}
	if result, passed := r.results.passed(s.name); passed && r.resume {
		printProgress(r.out, s.name, "already passed on this commit; delete "+resultsDir+" to run it again")
		return result
	}
	result := r.runStage(ctx, s)
	if ctx.Err() != nil {
		return result
	}
	if err := r.results.record(ctx, result); err != nil {
		printProgress(r.out, s.name, "the result is not recorded: "+err.Error())
	}
	return result
}
