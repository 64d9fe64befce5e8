// Package interrupt ends the CLI on SIGINT and SIGTERM.
//
// The first signal cancels the command's context. If the command does not return soon, because it computes or waits for
// input, the process exits. Only a cleanup that the command has declared delays the exit, and a second signal ends the
// cleanup too. A forced exit has the code that shells report for the signal: 128 plus its number.
package interrupt

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// duplicateWindow is the time within which two signals count as one. timeout(1) signals its child and then its
	// process group, which must not skip the cleanup.
	duplicateWindow = 100 * time.Millisecond
	// gracePeriod is how long a command without a cleanup has to print its own result and return.
	gracePeriod = 400 * time.Millisecond
)

// cleanups counts the calls of Cleanup that are not done.
type cleanups struct {
	mu       sync.Mutex
	pending  int
	activity string // of the latest call
}

type contextKey struct{}

// Handle handles signals for the rest of the process's life, and returns the command's context. It announces a cleanup
// on w.
func Handle(w io.Writer) context.Context {
	c := &cleanups{}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	signaled, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ctx, cancel := context.WithCancelCause(context.WithValue(context.Background(), contextKey{}, c))
	go func() {
		defer stop()
		<-signaled.Done()
		// Ctrl-C also ends the reader of a pipe, such as tee. A message to that pipe must not kill the cleanup.
		signal.Ignore(syscall.SIGPIPE)
		cancel(context.Cause(signaled))
		first := <-signals
		time.Sleep(duplicateWindow)
		if len(signals) > 0 {
			<-signals
		}
		go c.exitWhenDone(w, first)
		exit(<-signals)
	}()
	return ctx
}

// Cleanup keeps the first signal from ending the process until done is called. The caller must react to the
// cancellation of ctx. activity tells the user what the process waits for, as in "deleting the test namespace".
// Cleanup has no effect unless ctx derives from the result of Handle.
func Cleanup(ctx context.Context, activity string) (done func()) {
	c, ok := ctx.Value(contextKey{}).(*cleanups)
	if !ok {
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending++
	c.activity = activity
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.pending--
	}
}

// exitWhenDone exits once no cleanup is pending at the start and at the end of a grace period.
func (c *cleanups) exitWhenDone(w io.Writer, cause os.Signal) {
	for wasIdle, announced := false, false; ; time.Sleep(gracePeriod) {
		c.mu.Lock()
		isIdle, activity := c.pending == 0, c.activity
		if wasIdle && isIdle {
			exit(cause) // with the lock held, so that no cleanup begins meanwhile
		}
		c.mu.Unlock()
		if !isIdle && !announced {
			announced = true
			// The announcement must not delay the exit if w blocks.
			go fmt.Fprintf(w, "Interrupted: %s. Press Ctrl-C again to exit at once and leave that unfinished.\n", activity)
		}
		wasIdle = isIdle
	}
}

func exit(cause os.Signal) {
	number, _ := cause.(syscall.Signal)
	os.Exit(128 + int(number))
}
