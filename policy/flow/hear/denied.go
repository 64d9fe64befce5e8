// Package hear hears from the kernel which packets it denied (nflog), and which connections begin and end (conntrack): an edge of
// package flow.
//
// Input: the network namespace of the calling thread; the number under which nftables rules there report packets, each with the end
// that denied as its note. Output: Sights and Events that name the connection, and how many reports were lost on the way to us.
//
// Invariants: of each packet its first bytes are copied, and of these a fixed number is read: what tenants put into packets costs
// nothing. A report that cannot be read is skipped. Who hears slowly loses reports, and holds up no packet.
//
// Out of scope: whose the addresses are, and which policy decided.
package hear

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/internal/nfnetlink"
)

const (
	// copied is how much of a packet comes with a report: up to the ports that an ICMP error quotes, with options in both IP headers.
	copied = 60 + 8 + 60 + 4
	// The kernel collects so many reports before it wakes us.
	together = 32
	// buffer has room for some thousand reports.
	buffer = 1 << 20
)

// Denied hands on what is denied, and how many reports were lost since the last call, until ctx ends or hearing fails.
func Denied(ctx context.Context, group uint16, take func(all []flow.Sight, lost uint64)) error {
	log, err := nfnetlink.OpenLog(nfnetlink.LogOptions{Group: group, Buffer: buffer, CopyBytes: copied, Batch: together, Conntrack: true})
	if err != nil {
		return fmt.Errorf("receive denied packets: %w", err)
	}
	defer func() { _ = log.Close() }()
	var count sequence
	for {
		packets, err := log.Read(ctx, time.Time{})
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS):
			continue // the next report says how many there were
		case err != nil:
			return fmt.Errorf("receive denied packets: %w", err)
		}
		var all []flow.Sight
		var lost uint64
		for _, p := range packets {
			lost += count.missing(p.Sequence)
			if s, ok := sight(p); ok {
				s.At = time.Now()
				all = append(all, s)
			}
		}
		take(all, lost)
	}
}

// sequence is the number that the next report should have.
type sequence struct {
	known bool
	next  uint32
}

// missing returns how many reports should have come before the one with a number.
func (s *sequence) missing(n uint32) uint64 {
	lost := n - s.next
	if !s.known {
		lost = 0
	}
	s.known, s.next = true, n+1
	return uint64(lost)
}
