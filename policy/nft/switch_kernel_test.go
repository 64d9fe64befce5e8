//go:build kernel

package nft

import (
	"context"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// firstCommitOnly is a context that is canceled once the table has checked it, which it does before each commit.
type firstCommitOnly struct {
	context.Context
	cancel context.CancelFunc
}

func (c firstCommitOnly) Err() error {
	defer c.cancel()
	return c.Context.Err()
}

func TestBaseChainsSwitchInOneCommitDespiteBatchLimit(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t), Option{MaxBatchBytes: 8 << 10})
	before, after := compile.NewCompiler().Ruleset(), compile.NewCompiler().Ruleset()
	nfttest.Reconcile(t, table, before)
	for name, chain := range after.Chains {
		if chain.Hook != nil {
			after.Chains[name] = &ruleset.Chain{ChainSpec: chain.ChainSpec, Rules: chain.Rules[1:]}
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	if err := table.Apply(firstCommitOnly{ctx, cancel}, ruleset.Diff(before, after)); err == nil {
		t.Fatal("got a complete update, want an interrupted one")
	}
	if left := ruleset.Diff(nfttest.MustRead(t, table), after); !left.Empty() {
		t.Errorf("got %d base chains with their old rules, want none", len(left.SetRules))
	}
}
