package agent

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// By default, Go lets the heap double between garbage collections. The agent lets it grow by only heapHeadroom bytes or
// minGCPercent, whichever is more. A large heap is mostly the cluster's pods and policies, which rarely change. A heap
// below heapHeadroom may still double.
const (
	heapHeadroom     = 16 << 20
	minGCPercent     = 25
	defaultGCPercent = 100
)

// limitHeapGrowth sets the garbage collector's target after each collection, until ctx is done. It does nothing if GOGC
// is set.
func limitHeapGrowth(ctx context.Context) error {
	if os.Getenv("GOGC") != "" {
		return nil
	}
	collected, live := make(chan struct{}, 1), []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for current := defaultGCPercent; ; {
		// The cleanup of an unreachable object runs after the next collection.
		runtime.AddCleanup(new(*int), func(c chan struct{}) { c <- struct{}{} }, collected)
		select {
		case <-ctx.Done():
			return nil
		case <-collected:
		}
		metrics.Read(live)
		if percent := gcPercent(live[0].Value.Uint64()); percent != current {
			debug.SetGCPercent(percent)
			current = percent
		}
	}
}

func gcPercent(liveBytes uint64) int {
	return int(max(minGCPercent, 100*heapHeadroom/max(liveBytes, heapHeadroom)))
}
