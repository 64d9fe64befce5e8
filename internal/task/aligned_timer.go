package task

import "time"

// AfterAligned returns a channel that receives once, at the next wall-clock multiple of period. Polling loops use it
// instead of time.After, so that their timers fire together. That saves CPU time, because waking the process costs more
// than most polls.
func AfterAligned(period time.Duration) <-chan time.Time {
	now := time.Now()
	return time.After(now.Truncate(period).Add(period).Sub(now))
}
