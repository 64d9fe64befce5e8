//go:build race

package apiwatch

import (
	"runtime"
	"testing"
)

// TestMain uses one thread, because the simulated watches start many timers that have already expired. The race
// detector crashes if two threads run such timers in one synctest bubble (https://go.dev/issue/78156).
func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1)
	m.Run()
}
