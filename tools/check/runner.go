package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

const logDir = "build/logs"

func logPath(stage string) string { return logDir + "/" + stage + ".log" }

// cacheDir returns the directory in which downloaded tools are stored between runs.
func cacheDir() (string, error) {
	home, err := os.UserHomeDir()
	return cmp.Or(os.Getenv("KITH_CACHE"), filepath.Join(home, ".cache", "kith")), err
}

// runRounds runs the rounds in order, and returns the results in the order of the plan.
func (r runner) runRounds(ctx context.Context, rounds []stageRound) []stageResult {
	var all []stageResult
	for _, queues := range rounds {
		results := make([][]stageResult, len(queues))
		var running sync.WaitGroup
		for i, stages := range queues {
			running.Go(func() {
				for _, s := range stages {
					results[i] = append(results[i], r.runStage(ctx, s))
				}
			})
		}
		running.Wait()
		all = append(all, slices.Concat(results...)...)
	}
	return all
}

func (r runner) runStage(ctx context.Context, s stage) stageResult {
	if err := errors.Join(ctx.Err(), os.MkdirAll(filepath.Join(r.root, logDir), 0o755)); err != nil {
		return stageResult{name: s.name, err: err}
	}
	log, err := os.Create(filepath.Join(r.root, logPath(s.name)))
	if err != nil {
		return stageResult{name: s.name, err: err}
	}
	start, failed, prefixed := time.Now(), newFailureCollector(), &prefixWriter{out: r.out, prefix: s.name + " | "}
	defer prefixed.flush()
	out := io.MultiWriter(log, failed, prefixed)
	fmt.Fprintln(out, s.description)
	if err = s.run(ctx, runner{root: r.root, out: out}); err != nil {
		fmt.Fprintln(out, err)
	}
	if errors.As(err, &cannotRunError{}) {
		failed = newFailureCollector()
	}
	return stageResult{s.name, time.Since(start), errors.Join(err, log.Close()), failed.String()}
}

// runner runs commands in the repository.
type runner struct {
	root string
	out  io.Writer
}

// command is one program invocation. dir is relative to the repository's root.
type command struct {
	dir  string
	env  []string
	args []string
}

func (r runner) run(ctx context.Context, c command) error {
	fmt.Fprintf(r.out, "$ %s\n", strings.Join(append(slices.Clone(c.env), c.args...), " "))
	cmd := exec.CommandContext(ctx, c.args[0], c.args[1:]...)
	cmd.Dir = filepath.Join(r.root, c.dir)
	cmd.Stdout = r.out
	cmd.Stderr = r.out
	// Compilers, linters, tests and kubectl use less CPU time if they collect garbage less often.
	cmd.Env = slices.Concat([]string{"GOGC=400"}, os.Environ(), c.env)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	// Give interrupted tests time to tear down their clusters.
	cmd.WaitDelay = 2 * time.Minute
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%.200s: %w", strings.Join(c.args, " "), err)
	}
	return nil
}

// runAll runs every command, even after a failure, and joins their errors.
func (r runner) runAll(ctx context.Context, commands ...command) error {
	var errs []error
	for _, c := range commands {
		errs = append(errs, r.run(ctx, c))
	}
	return errors.Join(errs...)
}
