//go:build !linux

package main

import "time"

// measureCPUTime calls run, and returns zero, because only Linux has the counter.
func measureCPUTime(run func()) time.Duration {
	run()
	return 0
}
