package flows

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// Relay runs in an agent's container and streams the flow records that match query to the remote CLI. It writes one
// JSON record per line, and empty lines as a heartbeat. It returns when in is closed, which is the only sign that the
// remote CLI has disconnected.
func Relay(ctx context.Context, socket, query string, in io.Reader, out io.Writer) error {
	var q flow.Query
	d := json.NewDecoder(strings.NewReader(query))
	d.DisallowUnknownFields()
	if err := d.Decode(&q); err != nil {
		return fmt.Errorf("--asked: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if in != nil {
		go func() {
			defer cancel()
			_, _ = io.Copy(io.Discard, in)
		}()
	}
	var mu sync.Mutex // serializes writes to out
	var heartbeat sync.WaitGroup
	heartbeat.Go(func() {
		for ctx.Err() == nil {
			mu.Lock()
			_, _ = fmt.Fprintln(out)
			mu.Unlock()
			task.Sleep(ctx, cluster.HeartbeatInterval)
		}
	})
	err := stream.Read(ctx, socket, q, func(r flow.Record) error {
		mu.Lock()
		defer mu.Unlock()
		return json.NewEncoder(out).Encode(r)
	})
	if ctx.Err() != nil {
		err = nil // the remote CLI has disconnected
	}
	cancel()
	heartbeat.Wait()
	return err
}
