package nft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// Tally reads the increments of the table's rule counters between calls. A rewritten rule restarts at zero, and no
// packet is counted twice. Tally only reads, and may be used concurrently with a Table.
type Tally struct {
	namespace int

	mu         sync.Mutex
	lastCounts map[ruleID]uint64 // packet counts at the last Read; rules with a count of zero are omitted
}

// ruleID identifies a rule until it is rewritten.
type ruleID struct {
	chain  string
	handle uint64
}

// NewTally returns a Tally that has read nothing yet.
func NewTally(opts ...Option) *Tally {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	return &Tally{namespace: o.namespaceFD}
}

// Read returns the packets counted since the previous call; the first call returns the totals. Packets that a rule
// counts between the last Read and its deletion are lost. A missing table has no counts.
func (t *Tally) Read() ([]ruleset.Counted, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	rules, err := t.dumpRules()
	if err != nil {
		return nil, fmt.Errorf("read the counters of table %s: %w", ruleset.Table, err)
	}
	seen := make(map[ruleID]uint64, len(t.lastCounts))
	var out []ruleset.Counted
	for _, b := range rules {
		id, count, exprs := parseCounter(b)
		if count == 0 {
			continue
		}
		seen[id] = count
		before := t.lastCounts[id]
		if before > count {
			before = 0 // the table was recreated, and the handle reused
		}
		if count > before {
			out = append(out, ruleset.Counted{Chain: transition.Original(id.chain), Sets: lookedUpSets(exprs), Packets: count - before})
		}
	}
	t.lastCounts = seen
	return out, nil
}

func (t *Tally) dumpRules() (rules [][]byte, err error) {
	s, err := dial(t.namespace)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.conn.Close()) }()
	rules, err = s.dump(unix.NFT_MSG_GETRULE, stringAttribute(unix.NFTA_RULE_TABLE, ruleset.Table))
	if errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	return rules, err
}

// parseCounter returns a rule's ID, packet count and encoded expressions. Most rules have no counter, and are skipped
// without parsing.
func parseCounter(b []byte) (id ruleID, packets uint64, exprs []byte) {
	if !bytes.Contains(b, []byte("counter\x00")) {
		return ruleID{}, 0, nil
	}
	for _, a := range attributes(b) {
		switch a.typ {
		case unix.NFTA_RULE_CHAIN:
			id.chain = text(a.data)
		case unix.NFTA_RULE_HANDLE:
			id.handle = long(a.data)
		case unix.NFTA_RULE_EXPRESSIONS:
			exprs = a.data
		}
	}
	forEachExpr(exprs, func(name string, data []byte) {
		if name == "counter" {
			packets += long(operandsOf(data)[unix.NFTA_COUNTER_PACKETS])
		}
	})
	return id, packets, exprs
}

func lookedUpSets(exprs []byte) (sets []string) {
	forEachExpr(exprs, func(name string, data []byte) {
		if name == "lookup" {
			sets = append(sets, transition.Original(text(operandsOf(data)[unix.NFTA_LOOKUP_SET])))
		}
	})
	return sets
}

func long(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
