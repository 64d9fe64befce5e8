// Package progress shows that a long command is still working.
package progress

import (
	"fmt"
	"io"
	"sync"
	"time"
)

const maxSilence = 12 * time.Second

// Writer passes output on, and adds a line whenever there was no output for maxSilence. It is safe for concurrent use.
type Writer struct {
	mu      sync.Mutex
	out     io.Writer
	timer   *time.Timer
	last    time.Time // time of the last Write
	stopped bool
}

// New returns a Writer that writes to out. The caller must stop it.
func New(out io.Writer) *Writer {
	w := &Writer{out: out, last: time.Now()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(maxSilence, w.reportSilence)
	return w
}

// Write implements io.Writer.
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = time.Now()
	w.timer.Reset(maxSilence)
	return w.out.Write(p)
}

// Stop ends the added lines.
func (w *Writer) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
}

func (w *Writer) reportSilence() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.stopped {
		fmt.Fprintf(w.out, "         still working (%s)\n", time.Since(w.last).Round(time.Second))
		w.timer.Reset(maxSilence)
	}
}
