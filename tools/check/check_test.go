package main

import (
	"bytes"
	"context"
	"errors"
	"io"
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

// TestFailuresAreRepeated: the summary has the lines of a test that failed, and none of those that ran beside it.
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
	r := runner{out: io.Discard}.stage(t.Context(), stage{name: "cluster", run: func(_ context.Context, r runner) error {
		for _, b := range []byte(printed) {
			_, _ = r.out.Write([]byte{b})
		}
		return errors.New("exit status 1")
	}})
	var out bytes.Buffer
	err := summarize(&out, []result{r})
	const want = "\nWhat failed in cluster:\n--- FAIL: TestOne (2s)\n    one_test.go:1: first\n    one_test.go:2: wrong\n    after\n\nSTAGE"
	if err == nil || !strings.HasPrefix(out.String(), want) {
		t.Errorf("got %v after\n%s\nwant an error after\n%s", err, &out, want)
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

// TestPhases: what runs beside others has ended before one that is alone.
func TestPhases(t *testing.T) {
	began, guest := make(chan bool), false
	run := func(do func()) func(context.Context, runner) error {
		return func(context.Context, runner) error { do(); return nil }
	}
	results := runner{out: io.Discard}.stages(t.Context(), []stage{
		{"guest", "", run(func() { began <- true; guest = true }), beside},
		{"kernel", "", run(func() { <-began }), inTurn},
		{"cluster", "", run(func() {
			if !guest {
				t.Error("the cluster is not alone")
			}
		}), alone},
	})
	for i, name := range []string{"guest", "kernel", "cluster"} {
		if results[i].name != name || results[i].err != nil {
			t.Errorf("%v", results[i])
		}
	}
}

func TestUnknownStage(t *testing.T) {
	err := check(context.Background(), &bytes.Buffer{}, []string{"untit"})
	if !strings.Contains(message(err), `there is no stage "untit": lint, vuln, unit,`) {
		t.Errorf("got %v", err)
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
}

// TestTableNamesFailedTests: of a long output, people are often shown the end alone.
func TestTableNamesFailedTests(t *testing.T) {
	var out strings.Builder
	const said = "--- FAIL: TestGuest (9s)\n    --- FAIL: TestInside (1s)\n    in the guest:\n        --- FAIL: TestInside (1s)\n"
	err := summarize(&out, []result{{name: "guest", err: errors.New("exit status 1"), failures: said}})
	if want := "0s\n           TestGuest (9s)\n           TestInside (1s)\n"; err == nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("%v:\n%s", err, &out)
	}
}
