package main

import (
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

// runRounds runs the rounds in order, and returns the results in the order of the plan.
func (r runner) rounds(ctx context.Context, rounds []round) []result {
	var all []result
	for _, queues := range rounds {
		results := make([][]result, len(queues))
		var running sync.WaitGroup
		for i, stages := range queues {
			running.Go(func() {
				for _, s := range stages {
					results[i] = append(results[i], r.stage(ctx, s))
				}
			})
		}
		running.Wait()
		all = append(all, slices.Concat(results...)...)
	}
	return all
}

func (r runner) stage(ctx context.Context, s stage) result {
	if err := errors.Join(ctx.Err(), os.MkdirAll(filepath.Join(r.root, logDir), 0o755)); err != nil {
		return result{name: s.name, err: err}
	}
	log, err := os.Create(filepath.Join(r.root, logPath(s.name)))
	if err != nil {
		return result{name: s.name, err: err}
	}
	began, failed, prefixed := time.Now(), newFailures(), &margin{to: r.out, text: s.name + " | "}
	defer prefixed.end()
	out := io.MultiWriter(log, failed, prefixed)
	fmt.Fprintln(out, s.what)
	if err = s.run(ctx, runner{root: r.root, out: out}); err != nil {
		fmt.Fprintln(out, err)
	}
	if errors.As(err, &cannotRun{}) {
		failed = newFailures()
	}
	return result{s.name, time.Since(began), errors.Join(err, log.Close()), failed.String()}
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
	cmd.Dir, cmd.Stdout, cmd.Stderr = filepath.Join(r.root, c.dir), r.out, r.out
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
func (r runner) all(ctx context.Context, commands ...command) error {
	var errs []error
	for _, c := range commands {
		errs = append(errs, r.run(ctx, c))
	}
	return errors.Join(errs...)
}
