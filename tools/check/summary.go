package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

// cannotRunError explains why a stage cannot run on this machine. That can count as a failure, unless allowedInCI is
// set, as it is when an external service is unreachable.
type cannotRunError struct {
	reason      string
	allowedInCI bool
}

func (c cannotRunError) Error() string { return c.reason }

// stageResult is the outcome of one stage.
type stageResult struct {
	name    string
	elapsed time.Duration
	cpuTime time.Duration // zero if it was not measured
	err     error
	// failures is the abridged output of the stage's failed tests.
	failures     string
	repeatTests  []string // the failed tests, if the stage can run them alone
	skippedTests int
}

const (
	statusPassed = "passed"
	statusFailed = "FAILED"
	statusNotRun = "NOT RUN"
)

func (r stageResult) status() string {
	switch {
	case r.err == nil:
		return statusPassed
	case errors.As(r.err, &cannotRunError{}):
		return statusNotRun
	}
	return statusFailed
}

// summarize prints the table of stages and the output of failed tests. It returns an error if the run has failed. Only
// a user other than root, outside CI, may leave out some stages.
func summarize(out io.Writer, results []stageResult, uid int) error {
	var failed, notRun []string
	count := map[string]int{}
	fmt.Fprintln(out)
	for _, r := range results {
		var cannot cannotRunError
		switch {
		case errors.As(r.err, &cannot):
			if !cannot.allowedInCI {
				notRun = append(notRun, r.name)
			}
		case r.err != nil:
			failed = append(failed, r.name)
		}
		count[r.status()]++
		r.printRow(out, cannot.reason)
	}
	for _, r := range results {
		if r.status() == statusFailed {
			fmt.Fprintf(out, "\nWhat failed in %s (%s):\n%s", r.name, logPath(r.name), cmp.Or(r.failures, r.err.Error()+"\n"))
			fmt.Fprintf(out, "To repeat it: %s\n", r.repeatCommand())
		}
	}
	fmt.Fprintf(out, "\nStages: %d passed, %d failed, %d skipped\n", count[statusPassed], count[statusFailed], count[statusNotRun])
	switch {
	case len(failed) > 0:
		return fmt.Errorf("failed: %s", strings.Join(failed, ", "))
	case len(notRun) == 0:
		return nil
	case uid == 0, os.Getenv("CI") == "true", count[statusPassed] == 0:
		return fmt.Errorf("could not run here: %s", strings.Join(notRun, ", "))
	}
	return nil
}

// printTotals prints the duration of a run, and the CPU time of its stages if that was measured.
func printTotals(out io.Writer, elapsed time.Duration, results []stageResult) {
	var cpuTime time.Duration
	for _, r := range results {
		cpuTime += r.cpuTime
	}
	fmt.Fprintf(out, "\nFinished in %s", elapsed.Round(time.Second))
	if cpuTime > 0 {
		fmt.Fprintf(out, ", with %s of CPU time", cpuTime.Round(time.Second))
	}
	fmt.Fprintln(out, ".")
}

// printRow prints the stage's row of the table, followed by the reason why it did not run or by its failed tests.
func (r stageResult) printRow(out io.Writer, reason string) {
	row := fmt.Sprintf("%-10s %8s", r.status(), r.elapsed.Round(time.Second))
	if r.cpuTime > 0 {
		row += fmt.Sprintf("   CPU %7s", r.cpuTime.Round(time.Second))
	}
	if r.skippedTests > 0 {
		row += fmt.Sprintf("   skipped tests: %d, with their reasons in the log", r.skippedTests)
	}
	printProgress(out, r.name, row)
	if reason != "" {
		fmt.Fprintf(out, "%10s %s\n", "", reason)
	}
	for _, name := range failedTests(r.failures) {
		fmt.Fprintf(out, "%10s %s\n", "", name)
	}
}

// repeatCommand returns the command that runs the stage's failed tests, or the whole stage if its output names none.
func (r stageResult) repeatCommand() string {
	command := "make test STAGES=" + r.name
	if os.Getenv("SUDO_USER") != "" {
		command = "sudo " + command
	}
	if len(r.repeatTests) == 0 {
		return command
	}
	return fmt.Sprintf("%s TESTS=%q", command, strings.Join(r.repeatTests, " "))
}
