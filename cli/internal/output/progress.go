package output

import (
	"fmt"
	"io"
	"strings"
	"time"
)

// ProgressInterval is how long a wait lasts before it is printed, and the time between two printouts.
const ProgressInterval = 15 * time.Second

// Progress tells the operator what a long wait is waiting for.
type Progress struct {
	out      io.Writer
	interval time.Duration
	printed  time.Time
}

// NewProgress starts a wait. A wait with a short timeout is printed earlier, so that it appears at least once.
func NewProgress(out io.Writer, timeout time.Duration) *Progress {
	return &Progress{out: out, interval: min(ProgressInterval, timeout/2), printed: time.Now()}
}

// Waiting prints the subjects of the wait, unless it has only just started or been printed.
func (p *Progress) Waiting(subjects ...string) {
	if time.Since(p.printed) >= p.interval {
		p.printed = time.Now()
		fmt.Fprintf(p.out, "Waiting for %s\n", strings.Join(subjects, "\n        and "))
	}
}
