package task

import "time"

// Beat returns a channel that receives once, at the next multiple of period. Polling loops call it on every iteration.
// Their timers then fire together, which saves CPU time because waking the process costs more than most polls.
func Beat(period time.Duration) <-chan time.Time {
	now := time.Now()
	return time.After(now.Truncate(period).Add(period).Sub(now))
}
