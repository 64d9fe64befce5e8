//go:build kernel

package nft

import (
	"fmt"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// largeRuleset returns a ruleset shaped like the compiler's output, with the given numbers of pod identities and policy
// chains.
func largeRuleset(pods, policies int) ruleset.Ruleset {
	r := fullRuleset()
	for i := range pods {
		r.Sets["identity4"].Elements[podIPKey(i)] = ruleset.Value{Priority: uint32(i + 1)}
	}
	for i := range policies {
		name := fmt.Sprintf("in_%016x", i)
		for suffix, like := range map[string]string{"_any": "in_1_any", "_port": "in_1_port"} {
			s := *r.Sets[like]
			s.Name = name + suffix
			r.Sets[s.Name] = &s
		}
		c := *r.Chains["in_1"]
		c.Name = name
		r.Chains[name] = &c
	}
	return r
}

func podIPKey(i int) ruleset.Key {
	return ruleset.Key{Low: string([]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})}
}

// BenchmarkElement measures adding and deleting one identity map element. That is all that is written for a remote pod
// whose labels match an existing identity.
func BenchmarkElement(b *testing.B) {
	const pods, policies = 10000, 1000
	table := openTable(b, kithtest.NewNamespace(b))
	nfttest.Reconcile(b, table, largeRuleset(pods, policies))
	e := []ruleset.ElementChange{{Set: "identity4", Key: podIPKey(pods), Value: ruleset.Value{Priority: 7}}}
	add, remove := ruleset.Transaction{AddElements: e}, ruleset.Transaction{DeleteElements: e}
	var elapsed []time.Duration
	for b.Loop() {
		for _, tx := range []ruleset.Transaction{add, remove} {
			start := time.Now()
			if err := table.Apply(b.Context(), tx); err != nil {
				b.Fatal(err)
			}
			elapsed = append(elapsed, time.Since(start))
		}
	}
	nfttest.ReportPercentiles(b, elapsed)
}

// BenchmarkLoad measures writing the whole table into an empty kernel, as on an agent's first start.
func BenchmarkLoad(b *testing.B) {
	want := largeRuleset(10000, 1000)
	tx := ruleset.Diff(ruleset.Ruleset{}, want)
	for b.Loop() {
		b.StopTimer()
		table := openTable(b, kithtest.NewNamespace(b))
		nfttest.MustRead(b, table)
		b.StartTimer()
		if err := table.Apply(b.Context(), tx); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkResync measures reading and diffing a table that needs no change.
func BenchmarkResync(b *testing.B) {
	table := openTable(b, kithtest.NewNamespace(b))
	want := largeRuleset(10000, 1000)
	nfttest.Reconcile(b, table, want)
	before := kernelGeneration(b, table)
	for b.Loop() {
		if tx := nfttest.Reconcile(b, table, want); !tx.Empty() {
			b.Fatalf("a resync would write %d objects", tx.Size())
		}
	}
	if after := kernelGeneration(b, table); after != before {
		b.Fatalf("got generation %d after the resync, want %d", after, before)
	}
}
