package gossip

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestParseLogLineLowersLevels(t *testing.T) {
	for line, want := range map[string]string{
		"[ERR] memberlist: Failed to send\n":  "WARN Failed to send",
		"[WARN] memberlist: Refuting\n":       "INFO Refuting",
		"[INFO] memberlist: Marking a\n":      "INFO Marking a",
		"[DEBUG] memberlist: Stream\n":        "DEBUG Stream",
		"something else altogether [x] y\n":   "INFO something else altogether [x] y",
		"[ERR] Failed to shutdown transport ": "WARN Failed to shutdown transport",
	} {
		level, text := parseLogLine(line)
		if got := level.String() + " " + text; got != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
}

// TestRemoteHostsCannotFloodLog checks that log lines triggered by remote traffic are counted, rate-limited and
// truncated.
func TestRemoteHostsCannotFloodLog(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	var out bytes.Buffer
	lost := map[DropCause]int{}
	w := &logWriter{countDrop: func(c DropCause) { lost[c]++ }, log: slog.New(slog.NewTextHandler(&out, nil)), now: func() time.Time { return now }}
	for i := range 10_000 {
		fmt.Fprintf(w, "[ERR] memberlist: Decrypt packet failed: no installed keys could decrypt the message from=192.0.2.%d\n", i%250)
		fmt.Fprintf(w, "[ERR] memberlist: failed to receive: %v from=192.0.2.1\n", errUndecryptable)
		fmt.Fprintf(w, "[WARN] memberlist: ignoring alive message for 'x': refused\n")
		fmt.Fprintf(w, "[WARN] memberlist: handler queue full, dropping message (4) from=192.0.2.1\n")
		fmt.Fprintf(w, "[ERR] memberlist: Failed to decode alive message: x from=192.0.2.1\n")
		fmt.Fprintf(w, "[WARN] memberlist: Got ping for unexpected node 'x'\n")
	}
	if lines := strings.Count(out.String(), "\n"); lines != 1+linesPerSecond {
		t.Errorf("got %d log lines, want linesPerSecond plus one", lines)
	}
	if lost[QueueFull] != 10_000 || lost[Unreadable] != 10_000 {
		t.Errorf("got drop counts %v, want 10000 each", lost)
	}
	if w.undecryptableCount() != 20_000 {
		t.Errorf("got %d undecryptable messages, want 20000", w.undecryptableCount())
	}
	now = now.Add(2 * time.Minute)
	out.Reset()
	fmt.Fprintf(w, "[WARN] memberlist: Refuting an alive message for 'x' meta:(%s)\n", strings.Repeat("255 ", 1<<18))
	if out.Len() > 2*maxLineLength {
		t.Errorf("got a log line of %d bytes, want it truncated", out.Len())
	}
	out.Reset()
	fmt.Fprintf(w, "[ERR] memberlist: Decrypt packet failed: x\n")
	if !strings.Contains(out.String(), "count=20001") {
		t.Errorf("after the log interval: got %q, want the total count", out.String())
	}
}
