package tap

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// CatchUp returns once the responses that pods have already received are inspected, or when ctx is done. It may not
// return before then if responses keep arriving.
func (t *Tap) CatchUp(ctx context.Context) {
	done := make(chan struct{})
	select {
	case t.catchUpRequests <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// readCopies reads the copies of responses that were not held into the queue, and serves the requests of CatchUp.
func (t *Tap) readCopies(ctx context.Context) error {
	for ctx.Err() == nil {
		untilRequest, interrupt := context.WithCancel(ctx)
		request := make(chan chan struct{}, 1)
		go func() {
			defer close(request)
			defer interrupt()
			select {
			case done := <-t.catchUpRequests:
				request <- done
			case <-untilRequest.Done():
			}
		}()
		err := t.drainCopies(ctx, untilRequest)
		interrupt()
		if done, requested := <-request; requested {
			t.queue.closeWhenEmpty(done)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// drainCopies reads copies until wait is done and the socket is empty, or until ctx is done. The same socket receives
// the kernel's notifications about responses that were not inspected, which are passed to onMissed.
func (t *Tap) drainCopies(ctx, wait context.Context) error {
	for ctx.Err() == nil {
		responses, err := t.copySocket.read(wait, time.Time{})
		if errors.Is(err, nfnetlink.ErrDrained) {
			return nil
		}
		if err != nil && !errors.Is(err, unix.ENOBUFS) {
			return err
		}
		for i, response := range responses {
			if response.logPrefix != "" && !t.ignores(response.packet) {
				server, pod, _ := dns.PacketIPs(response.packet)
				t.onMissed(dns.MissedResponse{Server: server, Pod: pod, RateLimited: response.logPrefix == prefixRateLimited})
				continue
			}
			t.enqueue(responses[i : i+1])
		}
	}
	return nil
}
