package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The summary repeats the start and the end of a failed test's messages, and of each message. An assertion therefore survives
// both the progress lines before it and the diagnostics after it.
const (
	endMessages  = 15
	messageLines = 15
	// lastLines is how much is repeated of an output that names no failed test.
	lastLines = 100
)

// messageStart matches the first line of what a test logs, and the result of a subtest.
var messageStart = regexp.MustCompile(`^\s+(\w+\.go:\d+: |--- )`)

// failures reads what `go test` prints, and keeps the messages of each test that failed: in the output they stand among those of
// tests that ran at the same time, thousands of lines before its end.
type failures struct {
	rest    string // of a line that has not ended yet
	current string // the test whose lines come now, or whose subtest's
	lines   map[string][]string
	failed  [][]string // of each failed test, its result and then its lines
	follow  bool       // the last failed test's lines continue: without -v they come after its result
	tail    []string   // the last lines of all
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
	f.follow = f.follow && indented
	switch {
	case f.follow:
		if len(words) < 2 || words[0] != "---" || words[1] == "FAIL:" {
			f.failed[len(f.failed)-1] = append(f.failed[len(f.failed)-1], line)
		}
	case strings.HasPrefix(line, "=== ") && len(words) > 2:
		f.current, _, _ = strings.Cut(words[2], "/")
	case strings.HasPrefix(line, "--- ") && len(words) > 2:
		if words[1] == "FAIL:" {
			f.failed, f.follow = append(f.failed, append([]string{line}, f.lines[words[2]]...)), true
		}
		delete(f.lines, words[2])
		f.current = ""
	case indented && f.current != "":
		f.lines[f.current] = append(f.lines[f.current], line)
	}
}

// String returns the lines of the failed tests. A compiler, a linter or a timeout names none: then it returns the last lines.
func (f *failures) String() string {
	var report strings.Builder
	for _, lines := range f.failed {
		report.WriteString(lines[0] + excerpt(lines[1:]))
	}
	return cmp.Or(report.String(), strings.Join(f.tail, ""))
}

// excerpt shortens the output of one test.
func excerpt(lines []string) string {
	var messages []string
	for len(lines) > 0 {
		end := 1 + slices.IndexFunc(lines[1:], messageStart.MatchString)
		if end == 0 {
			end = len(lines)
		}
		messages, lines = append(messages, ends(lines[:end], messageLines, "lines")), lines[end:]
	}
	return ends(messages, endMessages, "messages")
}

// ends joins the first n and the last n parts.
func ends(parts []string, n int, what string) string {
	if len(parts) <= 2*n+1 {
		return strings.Join(parts, "")
	}
	omitted := fmt.Sprintf("        [%d more %s in the log]\n", len(parts)-2*n, what)
	return strings.Join(parts[:n], "") + omitted + strings.Join(parts[len(parts)-n:], "")
}

// failedTests returns the tests that a report names as failed, with their times: also subtests, and tests in a guest.
func failedTests(report string) (names []string) {
	for line := range strings.Lines(report) {
		if name, failed := strings.CutPrefix(strings.TrimSpace(line), "--- FAIL: "); failed && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
