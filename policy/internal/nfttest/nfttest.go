// Package nfttest has the helpers that the tests of policy/compile, policy/nft and policy/internal/datapathtest share.
// Only tests import it.
//
// Input: a test, and a table or a network namespace. Output: rulesets, and the output of the nft tool.
//
// Invariants: a helper fails or skips the test instead of returning an error. The package does not import policy/nft,
// so that package's own tests can use it.
//
// Out of scope: network topologies and packets (policy/internal/datapathtest).
package nfttest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/policy/ruleset"
)

// Table reads and writes the kernel's table, as *nft.Table does.
type Table interface {
	Read(context.Context) (ruleset.Ruleset, error)
	Apply(context.Context, ruleset.Transaction) error
}

// MustRead returns the kernel's ruleset.
func MustRead(t testing.TB, table Table) ruleset.Ruleset {
	t.Helper()
	have, err := table.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return have
}

// Reconcile makes the kernel's table equal to want, as the agent does: it reads the table and applies the difference.
// It returns the applied transaction.
func Reconcile(t testing.TB, table Table, want ruleset.Ruleset) ruleset.Transaction {
	t.Helper()
	tx := ruleset.Diff(MustRead(t, table), want)
	if err := table.Apply(t.Context(), tx); err != nil {
		t.Fatal(err)
	}
	return tx
}

// CheckRuleset reports a test error unless the kernel's ruleset equals want.
func CheckRuleset(t testing.TB, table Table, want ruleset.Ruleset) {
	t.Helper()
	have := MustRead(t, table)
	if tx := ruleset.Diff(have, want); tx.Empty() && !tx.Replace {
		return
	}
	t.Errorf("kernel ruleset (-want +got):\n%s", cmp.Diff(want, have, cmpopts.EquateEmpty()))
}

// ReportPercentiles sorts the durations, and reports their median and 99th percentile as benchmark metrics.
func ReportPercentiles(b *testing.B, elapsed []time.Duration) {
	slices.Sort(elapsed)
	b.ReportMetric(float64(elapsed[len(elapsed)/2])/1e3, "p50-µs")
	b.ReportMetric(float64(elapsed[len(elapsed)*99/100])/1e3, "p99-µs")
}
