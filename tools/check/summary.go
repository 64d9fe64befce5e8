package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

// cannotRunError explains why a stage cannot run on this machine. In CI that counts as a failure, unless allowedInCI is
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
	err     error
	// failures is the abridged output of the stage's failed tests.
	failures string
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

// summarize prints the table of stages and the output of failed tests. It returns an error if the run has failed.
func summarize(out io.Writer, results []stageResult) error {
	var failed, notRun []string
	fmt.Fprintf(out, "\n%-18s %-10s %8s\n", "STAGE", "RESULT", "TIME")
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
		fmt.Fprintf(out, "%-18s %-10s %8s\n", r.name, r.status(), r.elapsed.Round(100*time.Millisecond))
		if cannot.reason != "" {
			fmt.Fprintf(out, "%10s %s\n", "", cannot.reason)
		}
		if r.err != nil {
			for _, name := range failedTests(r.failures) {
				fmt.Fprintf(out, "%10s %s\n", "", name)
			}
		}
	}
	for _, r := range results {
		if r.err != nil && r.failures != "" {
			fmt.Fprintf(out, "\nWhat failed in %s (%s):\n%s", r.name, logPath(r.name), r.failures)
		}
	}
	switch {
	case len(failed) > 0:
		return fmt.Errorf("failed: %s", strings.Join(failed, ", "))
	case len(notRun) > 0 && os.Getenv("CI") == "true":
		return fmt.Errorf("could not run here, and CI=true: %s", strings.Join(notRun, ", "))
	}
	return nil
}
