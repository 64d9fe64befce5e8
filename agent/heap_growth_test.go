package agent

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"testing"
	"time"
)

func TestHeapGrowthIsLimitedOnlyWhileHeapIsLarge(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(defaultGCPercent))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var task sync.WaitGroup
	task.Go(func() { _ = limitHeapGrowth(ctx) })
	defer task.Wait()
	defer cancel()
	awaitPercent := func(want string, matches func(uint64) bool) {
		for percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}; ; time.Sleep(time.Millisecond) {
			runtime.GC()
			if metrics.Read(percent); matches(percent[0].Value.Uint64()) {
				return
			} else if ctx.Err() != nil {
				t.Fatalf("got GOGC %d, want %s", percent[0].Value.Uint64(), want)
			}
		}
	}
	large := make([]byte, 8*heapHeadroom)
	awaitPercent("the minimum", func(p uint64) bool { return p == minGCPercent })
	runtime.KeepAlive(large)
	awaitPercent("more than the minimum", func(p uint64) bool { return p > minGCPercent })
}
