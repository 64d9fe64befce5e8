package kithtest

import (
	"testing"
	"time"
)

// eventuallyTimeout is long enough for an expected event even on a busy machine.
const eventuallyTimeout = time.Minute

// Eventually polls condition until it is true, and fails the test if that takes more than a minute.
func Eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(eventuallyTimeout); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s", eventuallyTimeout, what)
		}
	}
}
