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
	"syscall"
	"time"
)

const logDir = "build/logs"

func logPath(stage string) string { return logDir + "/" + fileName(stage) + ".log" }

// fileName replaces the colons in a stage's name, because GitHub refuses them in the files of an artifact.
func fileName(stage string) string { return strings.ReplaceAll(stage, ":", "-") }

// cacheDir returns the directory in which downloaded tools are stored between runs.
func cacheDir() (string, error) {
	home, err := os.UserHomeDir()
	return cmp.Or(os.Getenv("KITH_CACHE"), filepath.Join(home, ".cache", "kith")), err
}

func (r runner) runStage(ctx context.Context, s stage) stageResult {
	if err := errors.Join(ctx.Err(), os.MkdirAll(filepath.Join(r.root, logDir), 0o755)); err != nil {
		return stageResult{name: s.name, err: err}
	}
	log, err := os.Create(filepath.Join(r.root, logPath(s.name)))
	if err != nil {
		return stageResult{name: s.name, err: err}
	}
	printProgress(r.out, s.name, s.description)
	start, failed, progress := time.Now(), newFailureCollector(), &progressWriter{out: r.out, stage: s.name}
	out := io.MultiWriter(log, failed, progress)
	cpuTime := measureCPUTime(func() {
		err = s.execute(ctx, runner{root: r.root, out: out, env: s.env, onlyTests: r.onlyTests})
	})
	if err != nil {
		fmt.Fprintln(out, err)
	}
	result := stageResult{
		name: s.name, elapsed: time.Since(start), cpuTime: cpuTime,
		err: errors.Join(err, log.Close()), skippedTests: progress.skippedTests,
	}
	if result.status() == statusFailed && ctx.Err() == nil {
		result.failures = failed.String()
		if len(s.selectableTests()) > 0 && !failed.buildFailed {
			result.repeatTests = failed.topLevelTests()
		}
		printProgress(r.out, s.name, statusFailed+", see "+logPath(s.name))
	}
	return result
}

// execute calls the stage's run function, or prepares and runs its tests.
func (s stage) execute(ctx context.Context, r runner) error {
	if s.run != nil {
		return s.run(ctx, r)
	}
	if s.prepare != nil {
		env, err := s.prepare(ctx, r)
		if err != nil {
			return err
		}
		r.env = slices.Concat(r.env, env)
	}
	var errs []error
	for _, g := range s.tests {
		errs = append(errs, r.runGoTest(ctx, g))
	}
	return errors.Join(errs...)
}

// runner runs commands in the repository.
type runner struct {
	root string
	out  io.Writer
	env  []string // added to the environment of every command
	// onlyTests lists the tests that the user has asked for, if any.
	onlyTests []string
	// results records the stages' results, unless it is nil. With resume, a stage that has passed does not run again.
	results *resultStore
	resume  bool
}

// command is one program invocation. dir is relative to the repository's root.
type command struct {
	dir  string
	env  []string
	args []string
}

func (r runner) run(ctx context.Context, c command) error {
	fmt.Fprintf(r.out, "$ %.500s\n", strings.Join(slices.Concat(r.env, c.env, c.args), " "))
	cmd := exec.CommandContext(ctx, c.args[0], c.args[1:]...)
	cmd.Dir = filepath.Join(r.root, c.dir)
	cmd.Stdout = r.out
	cmd.Stderr = r.out
	// Compilers, linters, tests and kubectl use less CPU time if they collect garbage less often.
	cmd.Env = slices.Concat([]string{"GOGC=400"}, os.Environ(), r.env, c.env)
	// Interrupt the whole process group, because go test does not pass a signal on to the test binary.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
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
