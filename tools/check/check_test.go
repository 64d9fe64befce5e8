package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestStageMayBeLeftOutOnlyWithoutRootOrItsExternalService(t *testing.T) {
	good := stageResult{name: "lint"}
	bad := stageResult{name: "unit", err: errors.New("broken")}
	offline := stageResult{name: "vuln", err: cannotRunError{"no such host", true}}
	absent := stageResult{name: "kernel", err: cannotRunError{reason: "this needs root"}}
	tests := []struct {
		name    string
		ci      string
		uid     int
		results []stageResult
		want    string
	}{
		{"passed", "true", 0, []stageResult{good}, ""},
		{"failed", "", 1000, []stageResult{good, bad}, "failed: unit"},
		{"not run", "", 1000, []stageResult{good, absent}, ""},
		{"not run by root", "", 0, []stageResult{good, absent}, "could not run here: kernel"},
		{"nothing run", "", 1000, []stageResult{absent}, "could not run here: kernel"},
		{"external service unreachable in CI", "true", 0, []stageResult{good, offline}, ""},
		{"not run in CI", "true", 1000, []stageResult{good, absent}, "could not run here: kernel"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("CI", tt.ci)
			var out bytes.Buffer
			err := summarize(&out, tt.results, tt.uid)
			if got := errorText(err); got != tt.want {
				t.Errorf("error %q, want %q", got, tt.want)
			}
			for _, r := range tt.results {
				if !strings.Contains(out.String(), r.name) {
					t.Errorf("%s is not in:\n%s", r.name, &out)
				}
				if why := (cannotRunError{}); errors.As(r.err, &why) && !strings.Contains(out.String(), why.reason) {
					t.Errorf("%q is not in:\n%s", why.reason, &out)
				}
			}
		})
	}
}

// TestSummaryRepeatsOnlyFailedTestOutput checks that the summary has the lines of a failed test, and none from tests
// that ran in parallel with it.
func TestSummaryRepeatsOnlyFailedTestOutput(t *testing.T) {
	const printed = `=== RUN   TestOne
    one_test.go:1: first
=== CONT  TestOther
    other_test.go:1: well
=== NAME  TestOne/part
    one_test.go:2: wrong
--- PASS: TestOther (1s)
--- FAIL: TestOne (2s)
    after
FAIL
    not its own
`
	t.Setenv("SUDO_USER", "")
	root := t.TempDir()
	r := runner{root: root, out: io.Discard}.runStage(t.Context(), stage{name: "cluster", tests: []goTest{{}}, run: func(_ context.Context, r runner) error {
		for _, b := range []byte(printed) {
			_, _ = r.out.Write([]byte{b})
		}
		return errors.New("exit status 1")
	}})
	var out bytes.Buffer
	err := summarize(&out, []stageResult{r}, 0)
	if log, err := os.ReadFile(filepath.Join(root, logPath("cluster"))); !strings.Contains(string(log), printed) {
		t.Errorf("the log is incomplete (%v):\n%s", err, log)
	}
	const want = "\nWhat failed in cluster (build/logs/cluster.log):\n--- FAIL: TestOne (2s)\n    one_test.go:1: first\n    one_test.go:2: wrong\n    after\n" +
		"To repeat it: make test STAGES=cluster TESTS=\"TestOne\"\n"
	if err == nil || !strings.Contains(out.String(), want) {
		t.Errorf("got %v after\n%s\nwant an error after\n%s", err, &out, want)
	}
}

// TestSummaryKeepsAssertionInLongOutput checks that the summary still contains a failed assertion when the test prints
// many progress lines before it and a long dump after it.
func TestSummaryKeepsAssertionInLongOutput(t *testing.T) {
	const assertion = "    one_test.go:2: exit status 1\n        the cause\n"
	output := strings.Repeat("    one_test.go:1: progress\n", 500) + assertion +
		strings.Repeat("    one_test.go:3: diagnostics\n"+strings.Repeat("        state\n", 500), 3)
	for name, printed := range map[string]string{
		"with -v":    "=== RUN   TestOne\n" + output + "--- FAIL: TestOne (2s)\n" + strings.Repeat("    --- PASS: TestOne/part (0s)\n", 100),
		"without -v": "--- FAIL: TestOne (2s)\n" + output,
	} {
		f := newFailureCollector()
		_, _ = io.WriteString(f, printed+"FAIL\n")
		if got := f.String(); !strings.Contains(got, assertion) || strings.Count(got, "\n") > 150 {
			t.Errorf("%s: want the assertion in at most 150 lines:\n%s", name, got)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func TestStagePrintsOnlyItsDescriptionAndNotices(t *testing.T) {
	var out bytes.Buffer
	s := stage{name: "smoke", description: "a cluster", run: func(_ context.Context, r runner) error {
		for _, part := range []string{"=== RUN   TestOne\n[  1.0s] NOT", "ICE: this takes long\n    --- SKIP: TestOne/part (0s)\nok\n"} {
			_, _ = io.WriteString(r.out, part)
		}
		return nil
	}}
	result := runner{root: t.TempDir(), out: &out}.runStage(t.Context(), s)
	if want := "smoke                a cluster\nsmoke                this takes long\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
	if result.skippedTests != 1 {
		t.Errorf("got %d skipped tests, want 1", result.skippedTests)
	}
}

func TestCauseOfACrashAppearsInSummary(t *testing.T) {
	for before, cause := range map[string]string{
		"--- FAIL: TestOne (0s)\n": "panic: index out of range\n",
		"--- FAIL: TestTwo (0s)\n": "# example.com/other\nother.go:3:2: undefined: x\n",
		"=== RUN   TestOne\n":      "panic: test timed out after 10m0s\n",
	} {
		f := newFailureCollector()
		_, _ = io.WriteString(f, before+cause+strings.Repeat("goroutine 1 [running]:\n", 1000))
		if got := f.String(); !strings.Contains(got, cause) || strings.Count(got, "\n") > 50 {
			t.Errorf("want %q in at most 50 lines:\n%s", cause, got)
		}
	}
}

func TestCompileErrorAppearsInSummary(t *testing.T) {
	const line = "main.go:3:2: undefined: x\n"
	f := newFailureCollector()
	if _, _ = io.WriteString(f, line); f.String() != line {
		t.Errorf("got %q, want %q", f, line)
	}
}

// TestSummaryTableListsFailedTests checks that the names of failed tests appear in the final table, because CI systems
// often show only the end of a long log.
func TestSummaryTableListsFailedTests(t *testing.T) {
	var out strings.Builder
	const output = "--- FAIL: TestGuest (9s)\n    --- FAIL: TestInside (1s)\n    in the guest:\n        --- FAIL: TestInside (1s)\n"
	err := summarize(&out, []stageResult{{name: "guest", err: errors.New("exit status 1"), failures: output}}, 0)
	if want := "0s\n           TestGuest (9s)\n           TestInside (1s)\n"; err == nil || !strings.Contains(out.String(), want) {
		t.Errorf("%v:\n%s", err, &out)
	}
}

func TestVulnStageMakesNoConnectionsWhenDownloadsAreOff(t *testing.T) {
	for _, tt := range []struct {
		downloads, database, want string
		dials                     int
	}{
		{"off", "", "", 0},
		{"off", "https://mirror.invalid", "", 0},
		{"off", "file:///db", "file:///db", 0},
		{"", "https://mirror.invalid", "https://mirror.invalid", 0},
		{"", "", "", 1},
	} {
		t.Setenv("KITH_DOWNLOADS", tt.downloads)
		t.Setenv("GOVULNDB", tt.database)
		dials := 0
		got, err := chooseVulnDatabase(t.Context(), func(context.Context, string, string) (net.Conn, error) {
			dials++
			return nil, errors.New("unreachable")
		})
		var notRun cannotRunError
		if excused := errors.As(err, &notRun) && notRun.allowedInCI; got != tt.want || dials != tt.dials || excused != (tt.want == "") {
			t.Errorf("KITH_DOWNLOADS=%s GOVULNDB=%s: got %q, %d dials and error %v, want %q and %d dials",
				tt.downloads, tt.database, got, dials, err, tt.want, tt.dials)
		}
	}
}

func TestInterruptReachesTheCommandsChildren(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	reader, writer := io.Pipe()
	go func() {
		// The outer shell stands in for go test, which waits for its child and passes no signal on.
		const script = `trap : INT; sh -c 'trap "echo stopped; exit" INT; echo started; for i in $(seq 600); do sleep 0.1; done'; exit`
		_ = writer.CloseWithError(runner{out: writer}.run(ctx, command{args: []string{"sh", "-c", script}}))
	}()
	last := ""
	for lines := bufio.NewScanner(reader); lines.Scan(); {
		if last = lines.Text(); last == "started" {
			interrupt()
		}
	}
	interrupt()
	if last != "stopped" {
		t.Errorf("got the last line %q, want stopped", last)
	}
}
