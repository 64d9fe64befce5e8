package marker

import (
	"encoding/json"
	"io"
	"sync"
	"time"
)

// Progress is the line that Repeat prints every second.
type Progress struct {
	Started time.Time
	// Sent and Replies count requests by the name of their path. A request counts as sent even if the node refuses it.
	Sent, Replies map[string]int
}

// Exchange sends one request on each path, and prints the Results as JSON in the same order.
func Exchange(out io.Writer, paths []Path) error {
	const (
		timeout = 10 * time.Second
		// pause keeps the requests from overflowing a server's receive buffer.
		pause = 5 * time.Millisecond
	)
	results := make([]Result, len(paths))
	var running sync.WaitGroup
	for i, p := range paths {
		running.Go(func() {
			var err error
			if results[i].Source, err = p.exchange(timeout); err != nil {
				results[i].Error = err.Error()
			}
		})
		time.Sleep(pause)
	}
	running.Wait()
	return json.NewEncoder(out).Encode(results)
}

// Repeat sends a request on each path at once, and then five times a second, without waiting for replies. It prints
// its Progress as JSON, and returns only if that fails.
func Repeat(out io.Writer, paths []Path) error {
	const timeout, roundsPerSecond = 3 * time.Second, 5
	progress := Progress{Started: time.Now(), Sent: map[string]int{}, Replies: map[string]int{}}
	var mu sync.Mutex
	send := func(p Path) {
		_, err := p.exchange(timeout)
		mu.Lock()
		defer mu.Unlock()
		progress.Sent[p.Name]++
		if err == nil {
			progress.Replies[p.Name]++
		}
	}
	for {
		for range roundsPerSecond {
			for _, p := range paths {
				go send(p)
			}
			time.Sleep(time.Second / roundsPerSecond)
		}
		mu.Lock()
		err := json.NewEncoder(out).Encode(progress)
		mu.Unlock()
		if err != nil {
			return err
		}
	}
}
