package echo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
)

// ExitNoConnection is the exit code of kith-echo if Check returns ErrNoConnection.
const ExitNoConnection = 3

// ErrNoConnection means that a server did not respond.
var ErrNoConnection = errors.New("no response")

// Check runs each request in a JSON list as ExpectResponse, concurrently, and returns an error for each request that
// fails. Unlike Client, it uses no streams, so a pod can report the result in its exit code and termination message.
func Check(ctx context.Context, requests string) error {
	var decoded []Request
	if err := json.Unmarshal([]byte(requests), &decoded); err != nil {
		return fmt.Errorf("read the requests: %w", err)
	}
	errs := make([]error, len(decoded))
	var all sync.WaitGroup
	for i, req := range decoded {
		all.Go(func() {
			conn, r := req.retryUntilResponse(ctx)
			if conn != nil {
				_ = conn.Close()
			}
			if r.Error != "" {
				errs[i] = fmt.Errorf("%w from %s: %s", ErrNoConnection, req.Address, r.Error)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}
