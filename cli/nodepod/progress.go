package nodepod

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/internal/output"
)

// maxProgressReasons limits the lines of one printout. A reason can contain a node's own addresses, so there may be as
// many reasons as nodes.
const maxProgressReasons = 3

// progressPrinter prints what the Runner's concurrent waits are waiting for, grouped by reason. The zero value prints
// nothing.
type progressPrinter struct {
	out io.Writer

	mu sync.Mutex
	// reasons maps each node with a long wait to its latest reason. collected is when the map was last reset.
	reasons   map[string]string
	collected time.Time
	printed   time.Time
}

// waiting records one unsuccessful poll of a wait that started at the given time.
func (p *progressPrinter) waiting(node string, start time.Time, reason error) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.out == nil || now.Sub(start) < output.ProgressInterval || now.Sub(p.printed) < output.ProgressInterval {
		return
	}
	// Collect reasons for a second before printing, so that the other waits can add theirs. Discard an old collection,
	// because its waits have ended.
	if now.Sub(p.collected) > output.ProgressInterval {
		p.reasons, p.collected = map[string]string{}, now
	}
	p.reasons[node] = reason.Error()
	if now.Sub(p.collected) < time.Second {
		return
	}
	nodes := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(p.reasons)) {
		nodes[p.reasons[name]] = append(nodes[p.reasons[name]], name)
	}
	for i, text := range slices.Sorted(maps.Keys(nodes)) {
		if i == maxProgressReasons {
			fmt.Fprintf(p.out, "Waiting for more nodes, for %d other reasons.\n", len(nodes)-i)
			break
		}
		fmt.Fprintf(p.out, "Waiting for %s: %s\n", output.Abbreviate(nodes[text]), text)
	}
	p.printed = now
}
