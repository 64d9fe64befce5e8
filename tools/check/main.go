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
	start, r := time.Now(), runner{root: root, out: out, results: store, resume: resume}
	if requireRoot() == nil {
		warnAboutInotifyLimit(inotifyLimitFile, out)
		if err := r.installPackages(ctx, plan); err != nil {
			fmt.Fprintf(out, "%v: each stage now tries to install its own packages.\n", err)
		}
	}
	results := r.runPlan(ctx, plan)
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
