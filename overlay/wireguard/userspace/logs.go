package userspace

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/device"
)

// wireguard-go logs an error for every affected packet, so repeated messages are suppressed and counted.
const (
	repeatLogInterval  = 10 * time.Second
	maxTrackedMessages = 256
	repeatCountKey     = "repeated"
)

// newDeviceLogger returns a wireguard-go logger that writes to log, and suppresses repeated errors.
func newDeviceLogger(name string, log *slog.Logger) *device.Logger {
	log = log.With("device", name)
	failures := &logDeduplicator{seen: make(map[string]*repeatState)}
	return &device.Logger{
		Verbosef: func(format string, args ...any) { log.Debug(fmt.Sprintf(format, args...)) },
		Errorf: func(format string, args ...any) {
			text := fmt.Sprintf(format, args...)
			if count, logNow := failures.shouldLog(text, time.Now()); logNow {
				log.Warn(text, repeatCountKey, count)
			}
		},
	}
}

type repeatState struct {
	lastLogged time.Time
	suppressed int
}

// logDeduplicator suppresses and counts messages that repeat within repeatLogInterval.
type logDeduplicator struct {
	mu   sync.Mutex
	seen map[string]*repeatState
}

// shouldLog returns how often text was suppressed since it was last logged, and whether to log it now.
func (d *logDeduplicator) shouldLog(text string, at time.Time) (int, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	known, ok := d.seen[text]
	if ok && at.Sub(known.lastLogged) < repeatLogInterval {
		known.suppressed++
		return 0, false
	}
	if len(d.seen) >= maxTrackedMessages {
		clear(d.seen)
	}
	d.seen[text] = &repeatState{lastLogged: at}
	if ok {
		return known.suppressed, true
	}
	return 0, true
}
