package flowexport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/flow"
)

// runningExporter is an Exporter whose records the test supplies. The Count of a record is its serial number.
type runningExporter struct {
	*Exporter
	stop func()
}

func startExporter(t *testing.T, socket string, last ...flow.Record) runningExporter {
	ctx, cancel := context.WithCancel(context.Background())
	following := make(chan struct{})
	e := New(Options{
		Log: slog.New(slog.DiscardHandler), Node: "one", Socket: socket, Subscription: flow.Subscription{Verdict: flow.Denied},
		Follow: func(ctx context.Context, _ flow.Subscription, take func([]flow.Record)) error {
			close(following)
			<-ctx.Done()
			take(last)
			return nil
		},
	})
	var running sync.WaitGroup
	running.Go(func() { _ = e.Run(ctx) })
	stop := func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	<-following
	return runningExporter{e, stop}
}

func denials(first, n int) (all []flow.Record) {
	for i := range n {
		all = append(all, flow.Record{Verdict: flow.Denied, Count: uint64(first + i)})
	}
	return all
}

// socketPath returns a path that is short enough for a Unix socket.
func socketPath(t *testing.T) string {
	dir, err := os.MkdirTemp("", "export")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return filepath.Join(dir, "socket")
}

// containerLog collects the output of Print.
type containerLog struct {
	mu      sync.Mutex
	serials []uint64
	lost    map[string]uint64 // by cause
}

func (l *containerLog) Write(text []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range bytes.Lines(text) {
		var r flow.Record
		if err := json.Unmarshal(line, &r); err != nil {
			return 0, err
		}
		if r.Lost > 0 {
			l.lost[r.LossCause] += r.Lost
		} else {
			l.serials = append(l.serials, r.Count)
		}
	}
	return len(text), nil
}

func startPrinter(t *testing.T, socket string) *containerLog {
	l := &containerLog{lost: map[string]uint64{}}
	go func() { _ = Print(t.Context(), socket, l) }()
	return l
}

func (l *containerLog) await(t *testing.T, description string, isDone func() bool) {
	t.Helper()
	kithtest.Eventually(t, description, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return isDone()
	})
}

func TestRecordsAreExportedOnceAcrossAgentRestart(t *testing.T) {
	t.Parallel()
	socket := socketPath(t)
	first := startExporter(t, socket, denials(2, 1)...)
	first.queue.add(append(denials(1, 1), flow.Record{Verdict: flow.Denied, FromNotice: true, Count: 99}))
	log := startPrinter(t, socket)
	log.await(t, "the first record is written", func() bool { return len(log.serials) == 1 })
	first.stop()
	startExporter(t, socket).queue.add(denials(3, 1))
	log.await(t, "each start is marked, and no record is missing or repeated", func() bool {
		return slices.Equal(log.serials, []uint64{1, 2, 3}) && log.lost[causeStart] == 2 && len(log.lost) == 1
	})
}

func TestFullQueueIsCountedAtOnceAndMarkedLater(t *testing.T) {
	t.Parallel()
	socket := socketPath(t)
	e := startExporter(t, socket)
	kithtest.Eventually(t, "the exporter waits for a reader", e.isWaiting)
	e.queue.add(denials(1, maxQueued+10))
	e.queue.add([]flow.Record{{Verdict: flow.Denied, Lost: 5, LossCause: "overload"}, {Verdict: flow.Allowed, Count: 9999}})
	if exported, lost := e.Counts(); exported != 0 || lost != 15 {
		t.Errorf("without a reader: got %d exported and %d lost, want 0 and 15", exported, lost)
	}
	log := startPrinter(t, socket)
	log.await(t, "the queue and its losses are written", func() bool {
		return len(log.serials) == maxQueued+1 && log.lost[causeSlowCollector] == 10 && log.lost["overload"] == 5
	})
}

func (e runningExporter) isWaiting() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return !e.waitingSince.IsZero()
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func TestBatchOfCrashedContainerIsMarkedAndNotRepeated(t *testing.T) {
	t.Parallel()
	socket := socketPath(t)
	e := startExporter(t, socket)
	e.queue.add(denials(1, 3))
	err := Print(t.Context(), socket, writerFunc(func(b []byte) (int, error) {
		if bytes.Contains(b, []byte(`"count"`)) {
			return 0, io.ErrClosedPipe
		}
		return len(b), nil
	}))
	if !errors.Is(err, io.ErrClosedPipe) {
		t.Fatalf("got error %v, want the output's", err)
	}
	e.queue.add(denials(4, 1))
	log := startPrinter(t, socket)
	log.await(t, "the batch is reported as lost", func() bool {
		return slices.Equal(log.serials, []uint64{4}) && log.lost[causeUnacknowledged] == 3
	})
}

func TestBlockedOutputIsReportedAndDoesNotPreventExit(t *testing.T) {
	t.Parallel()
	socket, blocked := socketPath(t), make(chan struct{})
	e := startExporter(t, socket)
	go func() {
		_ = Print(t.Context(), socket, writerFunc(func([]byte) (int, error) { close(blocked); <-t.Context().Done(); return 0, io.EOF }))
	}()
	<-blocked
	e.setWaitingSince(time.Now().Add(-problems.Of(agentapi.CodeFlowExportStalled).Grace))
	if got := e.Problems(); len(got) != 1 || !strings.Contains(got[0].Detail, "accepted no record") {
		t.Errorf("got problems %v, want a stalled export", got)
	}
	e.stop()
}

func TestMissingContainerIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startExporter(t, filepath.Join(socketPath(t), "missing"))
		synctest.Wait()
		if got := e.Problems(); len(got) != 1 || !strings.Contains(got[0].Remedy, "flow-export.yaml") {
			t.Errorf("got problems %v, want one that names the patch", got)
		}
	})
}

// FuzzPrintWritesOnlyCompleteBatches includes batches that the agent's exit cut off.
func FuzzPrintWritesOnlyCompleteBatches(f *testing.F) {
	for _, seed := range []string{"a\nb\n\nc\n", "a\n\nb", "\n\n", ""} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, input string) {
		var out, want strings.Builder
		complete := input[:strings.LastIndex("\n"+input, "\n\n")+1]
		for line := range strings.FieldsFuncSeq(complete, func(r rune) bool { return r == '\n' }) {
			want.WriteString(line + "\n")
		}
		conn := struct {
			io.Reader
			io.Writer
		}{strings.NewReader(input), io.Discard}
		if err := printBatches(conn, &out); err != nil || out.String() != want.String() {
			t.Errorf("got %q and error %v, want %q", out.String(), err, want.String())
		}
	})
}
