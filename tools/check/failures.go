package main

import (
	"cmp"
	"slices"
	"strings"
)

// lastLines is how many lines of a test that failed are repeated.
const lastLines = 100

// failures reads what `go test` prints, and keeps the last lines of each test that failed: in the output they stand among those of
// tests that ran at the same time, thousands of lines before its end.
type failures struct {
	rest    string // of a line that has not ended yet
	current string // the test whose lines come now, or whose subtest's
	follow  int    // how many more lines are kept of the test that has just failed: without -v they come after its result
	lines   map[string][]string
	tail    []string // the last lines of all
	report  strings.Builder
}

func newFailures() *failures { return &failures{lines: map[string][]string{}} }

func (f *failures) Write(p []byte) (int, error) {
	text := f.rest + string(p)
	whole := strings.LastIndexByte(text, '\n') + 1
	f.rest = text[whole:]
	for line := range strings.Lines(text[:whole]) {
		f.read(line)
	}
	return len(p), nil
}

func (f *failures) read(line string) {
	f.tail = append(f.tail[max(0, len(f.tail)-lastLines):], line)
	words := strings.Fields(line)
	indented := strings.HasPrefix(line, "    ")
	if !indented {
		f.follow = 0
	}
	switch {
	case f.follow > 0:
		f.follow--
		f.report.WriteString(line)
	case strings.HasPrefix(line, "=== ") && len(words) > 2:
		f.current, _, _ = strings.Cut(words[2], "/")
	case strings.HasPrefix(line, "--- ") && len(words) > 2:
		if words[1] == "FAIL:" {
			f.report.WriteString(line + strings.Join(f.lines[words[2]], ""))
			f.follow = lastLines
		}
		delete(f.lines, words[2])
		f.current = ""
	case indented && f.current != "":
		all := append(f.lines[f.current], line)
		f.lines[f.current] = all[max(0, len(all)-lastLines):]
	}
}

// String returns the lines of the failed tests. A compiler, a linter or a timeout names none: then it returns the last lines.
func (f *failures) String() string { return cmp.Or(f.report.String(), strings.Join(f.tail, "")) }

// failedTests returns the tests that a report names as failed, with their times: also subtests, and tests in a guest.
func failedTests(report string) (names []string) {
	for line := range strings.Lines(report) {
		if name, failed := strings.CutPrefix(strings.TrimSpace(line), "--- FAIL: "); failed && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
