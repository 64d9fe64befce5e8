package userspace

import (
	"strconv"
	"testing"
	"time"
)

func TestRepeatedErrorsAreSuppressed(t *testing.T) {
	r := &logDeduplicator{seen: make(map[string]*repeatState)}
	start := time.Unix(1000, 0)
	for _, step := range []struct {
		text           string
		after          time.Duration
		wantSuppressed int
		wantLog        bool
	}{
		{"a", 0, 0, true},
		{"a", time.Second, 0, false},
		{"b", time.Second, 0, true},
		{"a", 2 * time.Second, 0, false},
		{"a", repeatLogInterval, 2, true},
		{"a", repeatLogInterval + time.Second, 0, false},
	} {
		if count, logNow := r.shouldLog(step.text, start.Add(step.after)); count != step.wantSuppressed || logNow != step.wantLog {
			t.Errorf("%s after %s: %d, %t; want %d, %t", step.text, step.after, count, logNow, step.wantSuppressed, step.wantLog)
		}
	}
}

func TestLogDeduplicatorMemoryIsBounded(t *testing.T) {
	r := &logDeduplicator{seen: make(map[string]*repeatState)}
	for i := range 10 * maxTrackedMessages {
		r.shouldLog(strconv.Itoa(i), time.Unix(0, 0))
	}
	if len(r.seen) > maxTrackedMessages {
		t.Errorf("%d texts remembered, want at most %d", len(r.seen), maxTrackedMessages)
	}
}
