package nft

import (
	"bytes"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// CounterReader reads how much the table's rule counters have grown between calls. No packet is counted twice, even
// though a rewritten rule's counter restarts at zero. CounterReader only reads, and may be used concurrently with a
// Table.
type CounterReader struct {
	namespaceFD int
	table       string

	mu         sync.Mutex
	lastCounts map[ruleID]uint64 // packet counts at the last Read; rules with a count of zero are omitted
}

// ruleID identifies a rule in the kernel. A rule gets a new handle when its chain is rewritten.
type ruleID struct {
	chain  string
	handle uint64
}

// NewCounterReader returns a CounterReader that has read nothing yet.
func NewCounterReader(opts ...Option) *CounterReader {
	o := mergeOptions(opts)
	return &CounterReader{namespaceFD: o.NamespaceFD, table: o.table}
}

// Read returns the packets counted since the previous call; the first call returns the totals. Packets that a rule
// counts between the last Read and its deletion are lost. A missing table has no counts.
func (t *CounterReader) Read() ([]ruleset.RuleCounter, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	rules, err := t.dumpRules()
	if err != nil {
		return nil, fmt.Errorf("read the counters of table %s: %w", t.table, err)
	}
	seen := make(map[ruleID]uint64, len(t.lastCounts))
	var out []ruleset.RuleCounter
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
			out = append(out, ruleset.RuleCounter{Chain: transition.OriginalName(id.chain), Sets: lookedUpSets(exprs), Packets: count - before})
		}
	}
	t.lastCounts = seen
	return out, nil
}

func (t *CounterReader) dumpRules() (rules []nfnetlink.Attributes, err error) {
	s, err := dial(t.namespaceFD)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.conn.Close()) }()
	rules, err = s.dump(unix.NFT_MSG_GETRULE, stringAttribute(unix.NFTA_RULE_TABLE, t.table))
	if errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	return rules, err
}

// parseCounter returns a rule's ID, packet count and expressions. Most rules have no counter, and are skipped
// without parsing.
func parseCounter(a nfnetlink.Attributes) (id ruleID, packets uint64, exprs []nfnetlink.Expression) {
	if !bytes.Contains(a, []byte("counter\x00")) {
		return ruleID{}, 0, nil
	}
	r := nfnetlink.ParseRule(a)
	for _, e := range r.Expressions {
		if e.Name == "counter" {
			packets += e.Uint64(unix.NFTA_COUNTER_PACKETS)
		}
	}
	return ruleID{r.Chain, r.Handle}, packets, r.Expressions
}

// lookedUpSets returns the sets that a rule's expressions look up, with temporary copies under their original names.
func lookedUpSets(exprs []nfnetlink.Expression) (sets []string) {
	for _, e := range exprs {
		if e.Name == "lookup" {
			sets = append(sets, transition.OriginalName(e.Text(unix.NFTA_LOOKUP_SET)))
		}
	}
	return sets
}
