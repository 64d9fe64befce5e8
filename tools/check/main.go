// Command check implements make test, make test-full and make lint.
//
//	go run ./check [-full] [-list] [STAGE[:OPTION]...]
//
// Without names it runs the stages of make test, and with -full all stages. Every stage runs, also after a failure, and
// writes its output to build/logs/STAGE.log. The output ends with a table of results and the failed assertions.
// -list prints the selected stages instead of running them.
//
// Results are recorded per commit. Without names, -full skips the stages that have passed on the commit, so that an
// interrupted run resumes.
//
// A stage that cannot run on this machine reports why. With CI=true that is a failure, unless the stage needs the
// internet.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := runStages(ctx, os.Stdout, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "check:", err)
		os.Exit(1)
	}
}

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

func runStages(ctx context.Context, out io.Writer, args []string) error {
	flags := flag.NewFlagSet("check", flag.ContinueOnError)
	full := flags.Bool("full", false, "run the stages of make test-full")
	list := flags.Bool("list", false, "print the stages instead of running them")
	if err := flags.Parse(args); err != nil {
		return err
	}
	names, resume := flags.Args(), *full && flags.NArg() == 0
	if resume {
		names = strings.Fields(fullPlan)
	} else if len(names) == 0 {
		names = strings.Fields(standardPlan)
	}
	plan, err := selectStages(names)
	if err != nil {
		return err
	}
	if *list {
		for _, s := range plan {
			fmt.Fprintf(out, "%-18s %s\n", s.name, s.description)
		}
		return nil
	}
	root, err := repositoryRoot()
	if err != nil {
		return err
	}
	store, err := openResultStore(ctx, root, os.Environ())
	if err != nil && resume {
		fmt.Fprintf(out, "This run neither uses nor records results: %v.\n", err)
	}
	if requireRoot() == nil {
		warnAboutInotifyLimit(inotifyLimitFile, out)
	}
	start := time.Now()
	results := runner{root: root, out: out, results: store, resume: resume}.runPlan(ctx, plan)
	fmt.Fprintf(out, "\nFinished in %s. The full logs are in %s.\n", time.Since(start).Round(time.Second), logDir)
	return summarize(out, results)
}

// repositoryRoot returns the nearest ancestor of the working directory that contains tools/go.mod.
func repositoryRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "tools", "go.mod")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", errors.New("this is no checkout of Kith")
		}
	}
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
