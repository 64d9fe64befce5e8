package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestSummary(t *testing.T) {
	good := result{"lint", time.Second, nil, ""}
	bad := result{"unit", time.Second, errors.New("broken"), ""}
	away := result{"vuln", 0, cannotRun{"no such host", true}, ""}
	absent := result{"kernel", 0, cannotRun{reason: "this needs root"}, ""}
	tests := []struct {
		name    string
		ci      string
		results []result
		want    string
	}{
		{"passed", "true", []result{good}, ""},
		{"failed", "", []result{good, bad}, "failed: unit"},
		{"not run", "", []result{good, absent}, ""},
		{"a service away in CI", "true", []result{good, away}, ""},
		{"not run in CI", "true", []result{good, absent}, "could not run here, and CI=true: kernel"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("CI", tt.ci)
			var out bytes.Buffer
			err := summarize(&out, tt.results)
			if got := message(err); got != tt.want {
				t.Errorf("error %q, want %q", got, tt.want)
			}
			for _, r := range tt.results {
				if !strings.Contains(out.String(), r.name) {
					t.Errorf("%s is not in:\n%s", r.name, &out)
				}
				if why := (cannotRun{}); errors.As(r.err, &why) && !strings.Contains(out.String(), why.reason) {
					t.Errorf("%q is not in:\n%s", why.reason, &out)
				}
			}
		})
	}
}

// TestSummaryRepeatsOnlyFailedTestOutput checks that the summary has the lines of a failed test, and none from tests
// that ran in parallel with it.
func TestFailuresAreRepeated(t *testing.T) {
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
	root := t.TempDir()
	r := runner{root: root, out: io.Discard}.stage(t.Context(), stage{name: "cluster", run: func(_ context.Context, r runner) error {
		for _, b := range []byte(printed) {
			_, _ = r.out.Write([]byte{b})
		}
		return errors.New("exit status 1")
	}})
	var out bytes.Buffer
	err := summarize(&out, []result{r})
	if log, err := os.ReadFile(filepath.Join(root, logPath("cluster"))); !strings.Contains(string(log), printed) {
		t.Errorf("the log is incomplete (%v):\n%s", err, log)
	}
	const want = "\nWhat failed in cluster (build/logs/cluster.log):\n--- FAIL: TestOne (2s)\n    one_test.go:1: first\n    one_test.go:2: wrong\n    after\n"
	if err == nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %v after\n%s\nwant an error after\n%s", err, &out, want)
	}
}

// TestAssertionSurvivesLongOutput checks that neither progress lines before an assertion nor a dump after it push it
// out of the summary.
func TestAssertionSurvivesLongOutput(t *testing.T) {
	const assertion = "    one_test.go:2: exit status 1\n        the cause\n"
	output := strings.Repeat("    one_test.go:1: progress\n", 500) + assertion +
		strings.Repeat("    one_test.go:3: diagnostics\n"+strings.Repeat("        state\n", 500), 3)
	for name, printed := range map[string]string{
		"with -v":    "=== RUN   TestOne\n" + output + "--- FAIL: TestOne (2s)\n" + strings.Repeat("    --- PASS: TestOne/part (0s)\n", 100),
		"without -v": "--- FAIL: TestOne (2s)\n" + output,
	} {
		f := newFailures()
		_, _ = io.WriteString(f, printed+"FAIL\n")
		if got := f.String(); !strings.Contains(got, assertion) || strings.Count(got, "\n") > 150 {
			t.Errorf("%s: want the assertion in at most 150 lines:\n%s", name, got)
		}
	}
}

func message(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func TestMargin(t *testing.T) {
	var out bytes.Buffer
	m := &margin{to: &out, text: "| "}
	for _, part := range []string{"one\ntw", "o", "\n\nthree"} {
		if n, err := m.Write([]byte(part)); n != len(part) || err != nil {
			t.Fatalf("wrote %d, %v", n, err)
		}
	}
	m.end()
	if want := "| one\n| two\n| \n| three\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}

func TestPhases(t *testing.T) {
	began, guest := make(chan bool), false
	run := func(do func()) func(context.Context, runner) error {
		return func(context.Context, runner) error { do(); return nil }
	}
	results := runner{root: t.TempDir(), out: io.Discard}.rounds(t.Context(), []round{
		{{{"guest", "", run(func() { began <- true; guest = true })}}, {{"kernel", "", run(func() { <-began })}}},
		{{{"cluster", "", run(func() {
			if !guest {
				t.Error("the second round began before the first had ended")
			}
		})}}},
	})
	for i, name := range []string{"guest", "kernel", "cluster"} {
		if results[i].name != name || results[i].err != nil {
			t.Errorf("%v", results[i])
		}
	}
}

func TestUnknownStage(t *testing.T) {
	err := check(context.Background(), &bytes.Buffer{}, []string{"untit"})
	if !strings.Contains(message(err), `there is no stage "untit": lint, vuln,`) {
		t.Errorf("got %v", err)
	}
}

func TestChoose(t *testing.T) {
	for args, want := range map[string]string{
		"": strings.Join(names(standard()), " "), "-full": strings.Join(append(names(standard()), names(extended())...), " "),
		"soak lint": "lint soak", "-full mutants": "mutants",
	} {
		rounds, err := choose(strings.Fields(args))
		if got := strings.Join(names(rounds), " "); err != nil || got != want {
			t.Errorf("%q: got %q (%v), want %q", args, got, err, want)
		}
	}
}

func TestFailureWithoutATestIsRepeated(t *testing.T) {
	const line = "main.go:3:2: undefined: x\n"
	f := newFailures()
	if _, _ = io.WriteString(f, line); f.String() != line {
		t.Errorf("got %q, want %q", f, line)
	}
}

func TestKernelPackages(t *testing.T) {
	root, err := repositoryRoot()
	if err != nil {
		t.Fatal(err)
	}
	packages, err := kernelPackages(root)
	if err != nil || len(packages) == 0 {
		t.Errorf("got %q, %v", packages, err)
	}
	tests, err := kernelTests(root, packages)
	if err != nil || !strings.Contains(tests, "TestKernelVerdictsMatchReferenceEvaluator") || strings.Contains(tests, "TestCutOpensNothing") {
		t.Errorf("want the kernel tests and no unit test: %s (%v)", tests, err)
	}
}

// TestSummaryTableListsFailedTests matters because CI systems often show only the end of a long log.
func TestTableNamesFailedTests(t *testing.T) {
	var out strings.Builder
	const said = "--- FAIL: TestGuest (9s)\n    --- FAIL: TestInside (1s)\n    in the guest:\n        --- FAIL: TestInside (1s)\n"
	err := summarize(&out, []result{{name: "guest", err: errors.New("exit status 1"), failures: said}})
	if want := "0s\n           TestGuest (9s)\n           TestInside (1s)\n"; err == nil || !strings.Contains(out.String(), want) {
		t.Errorf("%v:\n%s", err, &out)
	}
}

func TestVulnStageDialsNothingWithDownloadsOff(t *testing.T) {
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
		got, err := chooseDatabase(t.Context(), func(context.Context, string, string) (net.Conn, error) {
			dials++
			return nil, errors.New("unreachable")
		})
		var notRun cannotRun
		if excused := errors.As(err, &notRun) && notRun.excused; got != tt.want || dials != tt.dials || excused != (tt.want == "") {
			t.Errorf("KITH_DOWNLOADS=%s GOVULNDB=%s: got %q, %d dials and error %v, want %q and %d dials",
				tt.downloads, tt.database, got, dials, err, tt.want, tt.dials)
		}
	}
}
