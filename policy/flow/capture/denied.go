// Package capture receives denied packets from NFLOG, and connection starts and ends from conntrack, in the network
// namespace of the calling thread.
//
// The nftables rules log denied packets to an NFLOG group, with the direction as the prefix. The output is
// flow.KernelEvent and flow.ConntrackEvent values, and counts of lost messages.
//
// Invariants:
//   - Only a fixed number of header bytes is copied and parsed, so the cost does not depend on what tenants send.
//   - Malformed messages are skipped.
//   - A slow reader loses messages, but never delays packets.
//
// Out of scope: attributing flows to pods and policies.
package capture

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// snaplenBytes is how much of each packet NFLOG copies. It is enough to reach the ports quoted in an ICMP error: an
	// IPv4 header with options (60), the ICMP header (8), the quoted IPv4 header (60) and two ports (4).
	snaplenBytes = 60 + 8 + 60 + 4
	// nflogBatchSize is the number of messages that the kernel collects before it delivers them.
	nflogBatchSize = 32
	// nflogRcvBufBytes is the size of the socket's receive buffer, enough for a few thousand messages.
	nflogRcvBufBytes = 1 << 20
)

// ReadDenied calls handle with batches of denied packets from an NFLOG group, and with the number of messages lost
// since the last call. It runs until ctx is canceled or reading fails.
func ReadDenied(ctx context.Context, group uint16, handle func(all []flow.KernelEvent, lost uint64)) error {
	return readLog(ctx, group, parseDenied, handle)
}

// ReadLogged is like ReadDenied for packets with any prefix, which it returns in [flow.KernelEvent.Prefix]. Packets
// with replyPrefix are in the reply direction of their connection.
func ReadLogged(ctx context.Context, group uint16, replyPrefix string, handle func(all []flow.KernelEvent, lost uint64)) error {
	return readLog(ctx, group, func(p nfnetlink.Packet) (flow.KernelEvent, bool) {
		direction := ruleset.Original
		if p.Prefix == replyPrefix {
			direction = ruleset.Reply
		}
		e, ok := parseLogged(p, direction)
		e.Prefix = p.Prefix
		return e, ok
	}, handle)
}

func readLog(ctx context.Context, group uint16, parse func(nfnetlink.Packet) (flow.KernelEvent, bool), handle func([]flow.KernelEvent, uint64)) error {
	log, err := nfnetlink.OpenLog(nfnetlink.LogOptions{Group: group, Buffer: nflogRcvBufBytes, CopyBytes: snaplenBytes, Batch: nflogBatchSize, Conntrack: true})
	if err != nil {
		return fmt.Errorf("receive denied packets: %w", err)
	}
	defer func() { _ = log.Close() }()
	var count sequenceTracker
	for {
		packets, err := log.Read(ctx, time.Time{})
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS):
			continue // the next sequence number reveals how many messages were lost
		case err != nil:
			return fmt.Errorf("receive denied packets: %w", err)
		}
		var all []flow.KernelEvent
		var lost uint64
		for _, p := range packets {
			lost += count.advance(p.Sequence)
			if e, ok := parse(p); ok {
				e.At = time.Now()
				all = append(all, e)
			}
		}
		handle(all, lost)
	}
}

// sequenceTracker detects lost NFLOG messages from gaps in their sequence numbers.
type sequenceTracker struct {
	started bool
	next    uint32
}

// advance records sequence number n, and returns the number of messages lost between the previous message and n.
func (s *sequenceTracker) advance(n uint32) uint64 {
	lost := n - s.next
	if !s.started {
		lost = 0
	}
	s.started, s.next = true, n+1
	return uint64(lost)
}
