package claim

import "time"

// Budget is a token bucket rate limiter that holds Burst tokens and refills at PerSecond. It starts full.
type Budget struct {
	Burst, PerSecond float64
	used             float64
	at               time.Time
}

// Take consumes one token at time now, and reports whether one was available.
func (b *Budget) Take(now time.Time) bool {
	if d := now.Sub(b.at); d > 0 {
		b.used = max(0, b.used-d.Seconds()*b.PerSecond)
		b.at = now
	}
	if b.used+1 > b.Burst {
		return false
	}
	b.used++
	return true
}
