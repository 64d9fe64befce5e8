package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// outputWaitDelay is how long to wait for child processes that keep the output pipes open after a test binary has
// exited.
const outputWaitDelay = 10 * time.Second

// mutantRunner runs the tests of mutants, prints the results and collects the failures.
type mutantRunner struct {
	root            string
	backgroundTests sync.WaitGroup

	mu   sync.Mutex
	out  io.Writer
	errs []error
}

// runMutants runs all mutants with two workers, because compiling a test binary mostly uses one CPU. Kernel tests share
// host-wide resources, so they run one at a time, except those that only wait for a timeout.
func runMutants(ctx context.Context, out io.Writer, root string, all []mutant) error {
	dir, err := os.MkdirTemp("", "kith-mutants-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	t := &mutantRunner{root: root, out: out}
	programs, err := prepareBinaries(root, dir, all)
	if err != nil {
		t.fail(err)
	}
	others := make(chan *testBinary, len(programs))
	for _, b := range programs {
		if b.tags != kernelTag {
			others <- b
		}
	}
	close(others)
	tryOthers := func() {
		for b := range others {
			t.runBinary(ctx, b)
		}
	}
	var worker sync.WaitGroup
	worker.Go(tryOthers)
	for _, b := range programs {
		if b.tags == kernelTag {
			t.runBinary(ctx, b)
		}
	}
	tryOthers()
	worker.Wait()
	t.backgroundTests.Wait()
	return errors.Join(t.errs...)
}

// runBinary compiles a test binary and runs it with each of its mutants.
func (r *mutantRunner) runBinary(ctx context.Context, b *testBinary) {
	if b.tags == kernelTag && os.Geteuid() != 0 {
		r.fail(fmt.Errorf("tests of %s in the kernel need root", b.pkg))
		return
	}
	start := time.Now()
	if err := b.build(ctx, r.root); err != nil {
		r.fail(fmt.Errorf("tests of %s: %w", b.pkg, err))
		return
	}
	r.printLine("%s is ready in %s", filepath.Join(b.pkg, b.tags), roundedSince(start))
	for _, m := range b.mutants {
		try := func() {
			start := time.Now()
			if err := b.checkCaught(ctx, r.root, m); err != nil {
				r.fail(fmt.Errorf("NOT CAUGHT %s: %w", m.name, err))
				return
			}
			r.printLine("caught by %s in %s: %s", m.test, roundedSince(start), m.name)
		}
		if m.failsByTimeout {
			r.backgroundTests.Go(try)
		} else {
			try()
		}
	}
}

func roundedSince(t time.Time) time.Duration { return time.Since(t).Round(100 * time.Millisecond) }

func (r *mutantRunner) printLine(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format+"\n", args...)
}

func (r *mutantRunner) fail(err error) {
	r.printLine("%v", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.errs = append(r.errs, err)
}

// checkCaught runs the test of m with m selected, and returns an error unless it fails as expected.
func (b *testBinary) checkCaught(ctx context.Context, root string, m mutant) error {
	output, err := b.runTests(ctx, root, m.name, testRunPattern(m.test))
	switch {
	case err == nil:
		return fmt.Errorf("%s passes with it", m.test)
	case !bytes.Contains(output, []byte("--- FAIL: "+m.test)) || !bytes.Contains(output, []byte(m.wantOutput)):
		return fmt.Errorf("no failure of %s, but: %w\n%s", m.test, err, output[max(0, len(output)-2000):])
	}
	return nil
}
