package gossip

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

// logWriter converts memberlist's log lines ("[WARN] memberlist: text") to slog records, without letting remote hosts
// flood the log. Lines about undecryptable or dropped traffic are counted instead of logged. Lines about rejected
// members are skipped, because the Verifier logs those itself. All other lines are rate-limited.
type logWriter struct {
	log       *slog.Logger
	now       func() time.Time
	countDrop func(DropCause)

	mu                   sync.Mutex
	undecryptable        uint64
	lastUndecryptableLog time.Time // when undecryptable traffic was last logged
	windowStart          time.Time
	linesInWindow        int
}

const (
	linesPerSecond           = 20
	undecryptableLogInterval = time.Minute
	maxLineLength            = 512
)

func (w *logWriter) Write(line []byte) (int, error) {
	level, text := parseLogLine(string(line))
	switch {
	case strings.Contains(text, errStreamSize.Error()): // already counted by the limiter
	case strings.Contains(text, errUnreadable.Error()):
		w.countDrop(Unreadable)
	case isDecryptFailure(text):
		w.recordUndecryptable(text)
	case strings.HasPrefix(text, "handler queue full"):
		w.countDrop(QueueFull)
	case isMalformedMessage(text):
		w.countDrop(Unreadable)
	case !rejectedByVerifier(text) && w.allowLine():
		w.log.Log(context.Background(), level, truncateLine(text))
	}
	return len(line), nil
}

func truncateLine(text string) string { return text[:min(len(text), maxLineLength)] }

// isDecryptFailure reports whether a log line is about traffic that could not be decrypted.
func isDecryptFailure(text string) bool {
	return strings.HasPrefix(text, "Decrypt packet failed") ||
		strings.HasPrefix(text, "failed to receive") && strings.Contains(text, errUndecryptable.Error())
}

// isMalformedMessage reports whether a log line is about a message that was decrypted, but discarded as malformed
// before verification.
func isMalformedMessage(text string) bool {
	return strings.HasSuffix(text, "because Vsn is not present") ||
		slices.ContainsFunc([]string{
			"Failed to decode", "Failed to decompress", "Failed to read remote state", "Failed to receive user message",
			"Failed push/pull merge", "Ignoring an alive message", "Got invalid checksum", "missing message type",
			"msg type", "Compound request", "Received invalid",
		}, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}

func rejectedByVerifier(text string) bool { return strings.HasPrefix(text, "ignoring alive message") }

func (w *logWriter) recordUndecryptable(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.undecryptable++
	if now := w.now(); now.Sub(w.lastUndecryptableLog) >= undecryptableLogInterval {
		w.lastUndecryptableLog = now
		w.log.Warn("received gossip that is not encrypted with the cluster's key", "count", w.undecryptable, "last", truncateLine(text))
	}
}

func (w *logWriter) allowLine() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now := w.now(); now.Sub(w.windowStart) >= time.Second {
		w.windowStart, w.linesInWindow = now, 0
	}
	w.linesInWindow++
	return w.linesInWindow <= linesPerSecond
}

// undecryptableCount returns the number of packets and streams that could not be decrypted.
func (w *logWriter) undecryptableCount() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.undecryptable
}

// parseLogLine returns the slog level and the text of a memberlist log line. It maps errors to warnings and warnings to
// info, because failed members and stray connections are routine in a mesh.
func parseLogLine(line string) (slog.Level, string) {
	line = strings.TrimSpace(line)
	tag, text, found := strings.Cut(line, "] ")
	if !found || !strings.HasPrefix(tag, "[") {
		return slog.LevelInfo, line
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	if strings.HasPrefix(text, "failed to receive") { // a stream timed out or was reset
		return slog.LevelInfo, text
	}
	switch tag[1:] {
	case "ERR", "ERROR":
		return slog.LevelWarn, text
	case "WARN", "INFO":
		return slog.LevelInfo, text
	}
	return slog.LevelDebug, text
}
