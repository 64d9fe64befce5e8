package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The summary abridges a failed test's output to its first and last messagesKeptPerEnd log messages, and each message
// to its first and last linesKeptPerEnd lines. Keeping both ends preserves an assertion that has many progress lines
// before it or long diagnostics after it.
const (
	messagesKeptPerEnd = 15
	linesKeptPerEnd    = 15
	// maxTailLines is how many final lines the summary shows if the output names no failed test.
	maxTailLines = 100
	// maxCrashLines is how much of the first crash the summary shows. The stacks of other goroutines follow that part.
	maxCrashLines = 40
)

// messageStart matches the first line of a test's log message ("file.go:12: ..."), or a subtest's result line ("---
// FAIL").
var messageStart = regexp.MustCompile(`^\s+(\w+\.go:\d+: |--- )`)

// crashStart matches the first line of a compile error, or of the runtime's report of a panic, a timeout or a data race.
var crashStart = regexp.MustCompile(`^(# \S+/|panic: |fatal error: |WARNING: DATA RACE)`)

// failureCollector is an io.Writer that parses `go test` output and keeps the messages of each failed test. In the raw
// output they are interleaved with those of parallel tests, often thousands of lines before the end.
type failureCollector struct {
	partialLine   string // input after the last newline
	currentTest   string // top-level test to which the following lines belong
	linesByTest   map[string][]string
	failedOutputs [][]string // per failed test: its result line, then its output
	// indented lines now belong to the last failed test; without -v, a test's output follows its result line
	inFailedTest bool
	tail         []string // last lines of the whole output
	crash        []string // first lines of the first crash
	buildFailed  bool
}

func newFailureCollector() *failureCollector {
	return &failureCollector{linesByTest: map[string][]string{}}
}

func (f *failureCollector) Write(p []byte) (int, error) {
	text := f.partialLine + string(p)
	whole := strings.LastIndexByte(text, '\n') + 1
	f.partialLine = text[whole:]
	for line := range strings.Lines(text[:whole]) {
		f.parseLine(line)
	}
	return len(p), nil
}

func (f *failureCollector) parseLine(line string) {
	f.tail = append(f.tail[max(0, len(f.tail)-maxTailLines):], line)
	crashed := len(f.crash) > 0 || crashStart.MatchString(line)
	if crashed && len(f.crash) < maxCrashLines {
		f.crash = append(f.crash, line)
	}
	if strings.HasSuffix(line, " [build failed]\n") {
		f.buildFailed = true
	}
	words := strings.Fields(line)
	indented := strings.HasPrefix(line, "    ")
	f.inFailedTest = f.inFailedTest && indented
	switch {
	case f.inFailedTest:
		if len(words) < 2 || words[0] != "---" || words[1] == "FAIL:" {
			f.failedOutputs[len(f.failedOutputs)-1] = append(f.failedOutputs[len(f.failedOutputs)-1], line)
		}
	case strings.HasPrefix(line, "=== ") && len(words) > 2:
		f.currentTest, _, _ = strings.Cut(words[2], "/")
	case strings.HasPrefix(line, "--- ") && len(words) > 2:
		if words[1] == "FAIL:" {
			f.failedOutputs, f.inFailedTest = append(f.failedOutputs, append([]string{line}, f.linesByTest[words[2]]...)), true
		}
		delete(f.linesByTest, words[2])
		f.currentTest = ""
	case indented && f.currentTest != "":
		f.linesByTest[f.currentTest] = append(f.linesByTest[f.currentTest], line)
	}
}

// String returns the output of the failed tests, and the start of any crash. If there is neither, it returns
// the last lines.
func (f *failureCollector) String() string {
	var report strings.Builder
	for _, lines := range f.failedOutputs {
		report.WriteString(lines[0] + abridgeTestOutput(lines[1:]))
	}
	report.WriteString(strings.Join(f.crash, ""))
	return cmp.Or(report.String(), strings.Join(f.tail, ""))
}

// topLevelTests returns the names of the failed tests, without their subtests.
func (f *failureCollector) topLevelTests() (names []string) {
	for _, lines := range f.failedOutputs {
		names = append(names, strings.Fields(lines[0])[2])
	}
	return names
}

// abridgeTestOutput shortens the output of one test by omitting the middle of long messages and of the message list.
func abridgeTestOutput(lines []string) string {
	var messages []string
	for len(lines) > 0 {
		end := 1 + slices.IndexFunc(lines[1:], messageStart.MatchString)
		if end == 0 {
			end = len(lines)
		}
		messages, lines = append(messages, joinHeadAndTail(lines[:end], linesKeptPerEnd, "lines")), lines[end:]
	}
	return joinHeadAndTail(messages, messagesKeptPerEnd, "messages")
}

// joinHeadAndTail joins the first n and the last n parts, with a note about those omitted.
func joinHeadAndTail(parts []string, n int, what string) string {
	if len(parts) <= 2*n+1 {
		return strings.Join(parts, "")
	}
	omitted := fmt.Sprintf("        [%d more %s in the log]\n", len(parts)-2*n, what)
	return strings.Join(parts[:n], "") + omitted + strings.Join(parts[len(parts)-n:], "")
}

// failedTests returns the failed tests in a report with their durations, including subtests and tests that ran in a
// guest VM.
func failedTests(report string) (names []string) {
	for line := range strings.Lines(report) {
		if name, failed := strings.CutPrefix(strings.TrimSpace(line), "--- FAIL: "); failed && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
