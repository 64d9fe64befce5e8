package flowexport

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/kithnet/kith/internal/task"
)

const (
	// redialInterval is the delay between attempts to connect while the agent is not running.
	redialInterval = 250 * time.Millisecond
	// stopTimeout is how long Print waits for the last records of an agent that is stopping at the same time. It must
	// be shorter than the pod's termination grace period.
	stopTimeout = 2 * time.Second
)

// Print copies the records of the Exporter at socket to out, across restarts of the agent. Once ctx is canceled, it
// returns when the agent disconnects or after stopTimeout, even if a write to out is still blocked.
func Print(ctx context.Context, socket string, out io.Writer) error {
	result := make(chan error, 1)
	go func() { result <- printAll(ctx, socket, out) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(stopTimeout):
		return nil
	}
}

func printAll(ctx context.Context, socket string, out io.Writer) error {
	for ctx.Err() == nil {
		// A failure to connect is not logged, because the message would appear among the records. The agent reports a
		// stalled export instead.
		if conn, err := net.Dial("unix", socket); err == nil {
			err = printBatches(conn, out)
			_ = conn.Close()
			if err != nil {
				return err
			}
		}
		task.Sleep(ctx, redialInterval)
	}
	return nil
}

// printBatches writes and acknowledges batches until the agent disconnects. It discards an incomplete batch, so that
// the output never has a partial line.
func printBatches(conn io.ReadWriter, out io.Writer) error {
	var batch []byte
	for lines := bufio.NewReader(conn); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return nil
		}
		if len(line) > 1 {
			batch = append(batch, line...)
			continue
		}
		if _, err := out.Write(batch); err != nil {
			return fmt.Errorf("write flow records: %w", err)
		}
		batch = batch[:0]
		_, _ = conn.Write([]byte{0}) // if the agent has disconnected, the next read fails
	}
}
