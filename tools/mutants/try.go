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
const patience = 10 * time.Second

// mutantRunner runs the tests of mutants, prints the results and collects the failures.
type trial struct {
	root    string
	waiting sync.WaitGroup

	mu   sync.Mutex
	out  io.Writer
	errs []error
}

// runMutants runs all mutants with two workers, because compiling a test binary mostly uses one CPU. Kernel tests share
// host-wide resources, so they run one at a time, except those that only wait for a timeout.
func tryAll(ctx context.Context, out io.Writer, root string, all []mutant) error {
	dir, err := os.MkdirTemp("", "kith-mutants-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	t := &trial{root: root, out: out}
	programs, err := binaries(root, dir, all)
	if err != nil {
		t.fail(err)
	}
	others := make(chan *binary, len(programs))
	for _, b := range programs {
		if b.tags != inKernel {
			others <- b
		}
	}
	close(others)
	tryOthers := func() {
		for b := range others {
			t.try(ctx, b)
		}
	}
	var worker sync.WaitGroup
	worker.Go(tryOthers)
	for _, b := range programs {
		if b.tags == inKernel {
			t.try(ctx, b)
		}
	}
	tryOthers()
	worker.Wait()
	t.waiting.Wait()
	return errors.Join(t.errs...)
}

// runBinary compiles a test binary and runs it with each of its mutants.
func (t *trial) try(ctx context.Context, b *binary) {
	if b.tags == inKernel && os.Geteuid() != 0 {
		t.fail(fmt.Errorf("tests of %s in the kernel need root", b.pkg))
		return
	}
	began := time.Now()
	if err := b.build(ctx, t.root); err != nil {
		t.fail(fmt.Errorf("tests of %s: %w", b.pkg, err))
		return
	}
	t.say("%s is ready in %s", filepath.Join(b.pkg, b.tags), since(began))
	for _, m := range b.mutants {
		try := func() {
			began := time.Now()
			if err := b.try(ctx, t.root, m); err != nil {
				t.fail(fmt.Errorf("NOT CAUGHT %s: %w", m.name, err))
				return
			}
			t.say("caught by %s in %s: %s", m.test, since(began), m.name)
		}
		if m.waits {
			t.waiting.Go(try)
		} else {
			try()
		}
	}
}

func since(t time.Time) time.Duration { return time.Since(t).Round(100 * time.Millisecond) }

func (t *trial) say(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintf(t.out, format+"\n", args...)
}

func (t *trial) fail(err error) {
	t.say("%v", err)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.errs = append(t.errs, err)
}

// checkCaught runs the test of m with m selected, and returns an error unless it fails as expected.
func (b *binary) try(ctx context.Context, root string, m mutant) error {
	printed, err := b.run(ctx, root, m.name, pattern(m.test))
	switch {
	case err == nil:
		return fmt.Errorf("%s passes with it", m.test)
	case !bytes.Contains(printed, []byte("--- FAIL: "+m.test)) || !bytes.Contains(printed, []byte(m.says)):
		return fmt.Errorf("no failure of %s, but: %w\n%s", m.test, err, printed[max(0, len(printed)-2000):])
	}
	return nil
}
