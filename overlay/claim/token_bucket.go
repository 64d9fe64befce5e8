package claim

import "time"

// TokenBucket is a rate limiter that holds Burst tokens and refills at PerSecond. It starts full.
type TokenBucket struct {
	Burst, PerSecond float64
	usedTokens       float64
	lastRefill       time.Time
}

// Take consumes one token at time now, and reports whether one was available.
func (b *TokenBucket) Take(now time.Time) bool {
	if d := now.Sub(b.lastRefill); d > 0 {
		b.usedTokens = max(0, b.usedTokens-d.Seconds()*b.PerSecond)
		b.lastRefill = now
	}
	if b.usedTokens+1 > b.Burst {
		return false
	}
	b.usedTokens++
	return true
}
