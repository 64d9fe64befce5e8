// Package tap intercepts DNS responses on their way to pods, so that FQDN policies can allow the resolved IPs before a
// pod connects to them.
//
// The caller lists the pods to monitor and the trusted DNS servers. The tap passes each matching response to a
// callback, and forwards it to the pod when the callback returns.
//
// The nftables table inet kith_dns holds a response by copying it to NFLOG and dropping it. A packet socket later
// writes the copy to the pod's veth. The process owns the table, so if it exits, the kernel deletes the table and
// responses flow without inspection.
//
// TCP responses, UDP responses above maxHeldBytes and the responses to undelayed pods are inspected but not held, so
// the callback races with the pod. Responses without records, or above maxInspectedBytes, are not inspected.
//
// Before a planned exit, Withhold leaves a second table that drops the responses for some names until the next tap
// listens.
//
// Invariants:
//   - A held response is forwarded within maxHoldTime, whether or not it has been inspected.
//   - A response is delivered without inspection if it exceeds the rate limit of the pod, its namespace or the node, if
//     the pod's queue is full, or if the tap has stopped reading. The kernel detects the last case by a heartbeat: a
//     set element that expires unless the tap renews it.
//   - Namespaces get equal time, and their pods are served round-robin, so a pod with many responses delays only its
//     own.
//
// Out of scope: using the records (policy/fqdn), and choosing the pods to monitor.
package tap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

const (
	// maxHoldTime is the longest that a response is delayed for inspection. It is below the 5 seconds after which
	// resolvers typically retry.
	maxHoldTime = 3 * time.Second
	// overdueCheckInterval is how often held responses are checked against maxHoldTime.
	overdueCheckInterval = 200 * time.Millisecond
)

// Tap intercepts DNS responses to pods. The caller must Close it.
type Tap struct {
	log             *slog.Logger
	onResponse      dns.ResponseFunc
	holdTimeout     time.Duration
	heldSocket      *responseSocket
	copySocket      *responseSocket
	table           *captureTable
	sender          *packetSender
	queue           *fairQueue
	onMissed        func(dns.MissedResponse)
	ignoredClient   func(netip.AddrPort) bool
	catchUpRequests chan chan struct{} // each is closed once the copies that were pending are inspected
	namespaceByPod  atomic.Pointer[map[netip.Addr]string]
}

// Open creates a Tap that monitors no pods until SetFilter is called. The tap passes each inspected response to
// onResponse, and calls onMissed for a sample of the responses that were not inspected.
func Open(log *slog.Logger, onResponse dns.ResponseFunc, onMissed func(dns.MissedResponse)) (*Tap, error) {
	t := &Tap{log: log, onResponse: onResponse, onMissed: onMissed, holdTimeout: maxHoldTime, queue: newFairQueue(), catchUpRequests: make(chan chan struct{})}
	t.namespaceByPod.Store(&map[netip.Addr]string{})
	if err := t.open(); err != nil {
		return nil, fmt.Errorf("inspect DNS responses: %w", errors.Join(err, t.Close()))
	}
	return t, nil
}

// CheckKernel returns an error if the kernel lacks a feature that a Tap needs. No Tap may be open.
func CheckKernel() error {
	table, err := newCaptureTable()
	if err != nil {
		return err
	}
	return table.close()
}

// open sets up the sockets and the nftables table. The sockets come first, because the table's rules drop the responses
// that they send to NFLOG, so a response would be lost if no socket were listening.
func (t *Tap) open() (err error) {
	if t.sender, err = newPacketSender(); err != nil {
		return err
	}
	if t.heldSocket, err = openResponseSocket(heldGroup); err != nil {
		return err
	}
	if t.copySocket, err = openResponseSocket(copyGroup); err != nil {
		return err
	}
	t.table, err = newCaptureTable()
	return err
}

// Close deletes the table, forwards the responses that are still held, and closes the sockets.
func (t *Tap) Close() error {
	var err error
	if t.table != nil {
		err = t.table.close()
	}
	if t.heldSocket != nil {
		t.flushHeld()
		err = errors.Join(err, t.heldSocket.Close())
	}
	if t.copySocket != nil {
		err = errors.Join(err, t.copySocket.Close())
	}
	if t.sender != nil {
		err = errors.Join(err, t.sender.close())
	}
	return err
}

// flushHeld forwards all held responses that are in the queue or in the socket. The nftables table must already be
// deleted, so that no more responses arrive.
func (t *Tap) flushHeld() {
	for _, queued := range t.queue.releaseOverdue(time.Now().Add(maxHoldTime)) {
		t.forward(queued.capturedResponse)
	}
	for {
		responses, err := t.heldSocket.read(context.Background(), time.Now())
		if err != nil {
			return
		}
		for _, response := range responses {
			t.forward(response)
		}
	}
}

// SetFilter replaces the set of monitored pods and trusted servers.
func (t *Tap) SetFilter(filter dns.CaptureFilter) error {
	t.sender.clearCache()
	t.namespaceByPod.Store(new(maps.Clone(filter.Namespaces)))
	if err := t.table.setFilter(filter); err != nil {
		return fmt.Errorf("inspect responses of %d DNS servers to %d pod IPs: %w", len(filter.Servers), len(filter.Pods), err)
	}
	return nil
}

// Run inspects and forwards responses until ctx is canceled.
func (t *Tap) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return t.readHeld(ctx) })
	g.Go(func() error { return t.readCopies(ctx) })
	g.Go(func() error { t.processQueue(ctx); return nil })
	g.Go(func() error { t.forwardOverdue(ctx); return nil })
	if err := g.Wait(); err != nil {
		return fmt.Errorf("inspect DNS responses: %w", err)
	}
	return nil
}

// readHeld reads held responses into the queue, and renews the heartbeat that keeps the kernel capturing. It renews the
// heartbeat only when the socket is empty, so capturing stops if the reader falls behind, before the socket's buffer
// overflows.
func (t *Tap) readHeld(ctx context.Context) error {
	next, isCapturing := time.Now(), false
	for ctx.Err() == nil {
		responses, err := t.heldSocket.read(ctx, next)
		switch {
		case ctx.Err() != nil:
		case errors.Is(err, nfnetlink.ErrDrained):
			next = time.Now().Add(heartbeatInterval)
			if err := t.table.renewHeartbeat(); err != nil {
				return fmt.Errorf("renew the DNS tap's heartbeat: %w", err)
			}
			if !isCapturing {
				isCapturing = true
				t.stopWithholding()
			}
		case errors.Is(err, unix.ENOBUFS):
			t.log.Warn("DNS responses were dropped because the NFLOG buffer overflowed; pods must retry")
		case err != nil:
			return err
		}
		t.enqueue(responses)
	}
	return nil
}

// enqueue queues DNS responses for inspection. A response that is ignored, or does not fit in its pod's queue, is never
// inspected. If Kith intercepted that response (held is true) and did not merely receive a copy, enqueue forwards it to
// the pod immediately.
func (t *Tap) enqueue(responses []capturedResponse) {
	for _, response := range responses {
		response.namespace = (*t.namespaceByPod.Load())[response.pod]
		if (t.ignores(response.packet) || !t.queue.put(response, time.Now())) && response.held {
			t.forward(response)
		}
	}
}

// processQueue inspects queued responses one at a time, and forwards those that are still held.
func (t *Tap) processQueue(ctx context.Context) {
	for ctx.Err() == nil {
		queued := t.queue.take()
		if queued == nil {
			select {
			case <-ctx.Done():
			case <-t.queue.ready:
			}
			continue
		}
		start := time.Now()
		t.inspect(ctx, queued.capturedResponse)
		t.queue.charge(queued, time.Since(start))
		if t.queue.release(queued) {
			t.forward(queued.capturedResponse)
		}
	}
}

// inspect parses a response and passes its records to the callback.
func (t *Tap) inspect(ctx context.Context, response capturedResponse) {
	pod, messages, err := dns.ExtractMessages(response.packet)
	for _, message := range messages {
		records, bad := dns.ParseResponse(message)
		err = errors.Join(err, bad)
		if len(records) > 0 {
			t.onResponse(ctx, pod, records)
		}
	}
	if err != nil {
		t.log.Debug("failed to parse a DNS response", "pod", pod, "error", err)
	}
}

// forwardOverdue periodically forwards responses that have been held for too long. They are still inspected later.
func (t *Tap) forwardOverdue(ctx context.Context) {
	tick := time.NewTicker(overdueCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			for _, queued := range t.queue.releaseOverdue(now.Add(-t.holdTimeout)) {
				t.forward(queued.capturedResponse)
			}
		}
	}
}

func (t *Tap) forward(response capturedResponse) {
	switch err := t.sender.send(response); {
	case errors.Is(err, errNoNeighbor):
		t.log.Debug("DNS response arrived after its pod was deleted", "pod", response.pod, "error", err)
	case err != nil:
		t.log.Warn("failed to forward a DNS response", "pod", response.pod, "error", err)
	}
}
