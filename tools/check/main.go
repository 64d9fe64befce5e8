// Command check implements make precheck, make test, make test-extended, make test-full and make lint.
//
//	go run ./check [-precheck | -extended | -full] [-list] [-tests NAMES] [STAGE[:OPTION]...]
//
// Without names it runs the stages of make test, with -precheck those of make precheck, with -extended those of
// make test-extended, and with -full all stages.
//
// Every stage runs, also after a failure. It prints one line when it starts, and writes its output to
// build/logs/STAGE.log. The output ends with a table of results and CPU times, and the failed assertions. -list prints
// the selected stages with their last passes instead of running them, and -tests limits the stages to the named tests.
//
// SIGINT, SIGTERM, SIGHUP and SIGPIPE interrupt the tests. The command then takes their clusters down before it exits.
//
// Results are recorded per commit. Without names, -full skips the stages that have passed on the commit, so that an
// interrupted run resumes.
//
// A stage that cannot run on this machine reports why. That is a failure for root, with CI=true, or if no stage has
// passed, unless the stage needs the internet.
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
	// Ctrl-C also ends a reader such as tee, and SIGPIPE would then kill this process before its cleanup.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
	err := runStages(ctx, os.Stdout, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "check:", err)
		os.Exit(1)
	}
}

func runStages(ctx context.Context, out io.Writer, args []string) error {
	flags := flag.NewFlagSet("check", flag.ContinueOnError)
	precheck := flags.Bool("precheck", false, "run the stages of make precheck")
	extended := flags.Bool("extended", false, "run the stages of make test-extended")
	full := flags.Bool("full", false, "run the stages of make test-full")
	list := flags.Bool("list", false, "print the stages instead of running them")
	tests := flags.String("tests", "", "run only the tests with these `names`, separated by spaces")
	if err := flags.Parse(args); err != nil {
		return err
	}
	names := flags.Args()
	switch {
	case len(names) > 0:
	case *full:
		names = strings.Fields(fullPlan)
	case *precheck:
		names = strings.Fields(precheckPlan)
	case *extended:
		names = strings.Fields(extendedPlan)
	default:
		names = strings.Fields(quickPlan)
	}
	plan, err := selectStages(names)
	if err != nil {
		return err
	}
	root, err := repositoryRoot()
	if err != nil {
		return err
	}
	if *list {
		listStages(out, root, plan)
		return nil
	}
	r := runner{root: root, out: out, onlyTests: strings.Fields(*tests), resume: *full && flags.NArg() == 0}
	if len(r.onlyTests) > 0 {
		if plan, err = limitToTests(plan, r); err != nil {
			return err
		}
	} else if r.results, err = openResultStore(ctx, root, os.Environ()); err != nil && r.resume {
		fmt.Fprintf(out, "This run neither uses nor records results: %v.\n", err)
	}
	return r.runAndSummarize(ctx, plan)
}

func (r runner) runAndSummarize(ctx context.Context, plan []stage) error {
	start := time.Now()
	fmt.Fprintf(r.out, "Each stage writes its output to %s.\n\n", logPath("STAGE"))
	if requireRoot() == nil {
		warnAboutInotifyLimit(inotifyLimitFile, r.out)
	}
	defer context.AfterFunc(ctx, func() { fmt.Fprintln(r.out, "Interrupted. Waiting for the tests to clean up.") })()
	var setup stageResult
	if len(plan) > 1 {
		// A failed setup is not a result, because the stages repeat the steps that they need and report the error.
		setup = r.runStage(ctx, setupStage(plan))
	}
	results := r.runPlan(ctx, plan)
	if mayHaveLeftClusters(plan, results) {
		results = append(results, r.runStage(context.WithoutCancel(ctx), cleanupStage()))
	}
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	printTotals(r.out, time.Since(start), append([]stageResult{setup}, results...))
	return summarize(r.out, results, os.Geteuid())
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
