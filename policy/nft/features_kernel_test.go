//go:build kernel

package nft

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestLargeTableLoadsInUserNamespace checks that batches fit the send buffer in a user namespace (rootless kind, LXC),
// where the buffer cannot be enlarged beyond net.core.wmem_max. Outside a user namespace, it checks that the kernel
// supports all optional expressions.
func TestLargeTableLoadsInUserNamespace(t *testing.T) {
	if !nfttest.InUserNamespace(t) {
		if rejected := openTable(t, kithtest.NewNamespace(t)).UnsupportedExprs(); len(rejected) > 0 {
			t.Errorf("unsupported outside a user namespace: %v", rejected)
		}
		return
	}
	table := openTable(t, kithtest.NewNamespace(t))
	const commonWmemMax = 212992 // the usual default of net.core.wmem_max; this host's value may be larger
	if table.maxBatchBytes > commonWmemMax {
		must(t, "shrink the send buffer", table.writeSocket.conn.SetWriteBuffer(commonWmemMax))
		must(t, "fit batches", table.limitBatchToSendBuffer())
	}
	large, _ := rulesetWithElements(20000)
	for _, want := range []ruleset.Ruleset{large, rulesetWithManyRules()} {
		nfttest.Reconcile(t, table, want)
		nfttest.CheckRuleset(t, table, want)
	}
}

// rulesetWithManyRules returns more rules than fit in a small send buffer. They are of a kind whose encoded size
// sizeOfRules underestimates, which tests the safety margin of the batch limit.
func rulesetWithManyRules() ruleset.Ruleset {
	r := ruleset.Ruleset{Sets: compile.NewCompiler().Ruleset().Sets, Chains: map[string]*ruleset.Chain{}}
	lookup := ruleset.Lookup{Fields: []ruleset.Field{ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource}, Set: ruleset.SetPods4}
	for i := range 150 {
		putChain(r, fmt.Sprintf("c%d", i), nil, slices.Repeat([]exprList{{lookup}}, 10)...)
	}
	return r
}

// TestAllMissingKernelFeaturesAreReportedInOneError checks that one error names every rejected feature and no other. A
// lookup in a nonexistent set stands in for a missing module: the kernel returns ENOENT for both.
func TestAllMissingKernelFeaturesAreReportedInOneError(t *testing.T) {
	rejected := ruleProbe(nftables.Chain{Name: "plain"}, &expr.Lookup{SourceRegister: firstRegister, SetName: "missing"})
	err := openTable(t, kithtest.NewNamespace(t)).readSocket.checkRequirements(append(kernelRequirements(), kernelRequirement{"CONFIG_A", rejected}, kernelRequirement{"CONFIG_B", rejected}))
	if err == nil || !strings.HasPrefix(err.Error(), "the kernel lacks CONFIG_A, CONFIG_B; ") {
		t.Errorf("got %v", err)
	}
}
