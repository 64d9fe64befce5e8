//go:build kernel

package nft

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

func TestReadReturnsAppliedRuleset(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	want := fullRuleset()
	nfttest.Reconcile(t, table, want)
	nfttest.CheckRuleset(t, table, want)
	before := kernelGeneration(t, table)
	if tx := nfttest.Reconcile(t, table, want); !tx.Empty() {
		t.Errorf("a second run would write %+v", tx)
	}
	if after := kernelGeneration(t, table); after != before {
		t.Errorf("got generation %d after a second run, want %d", after, before)
	}
}

func TestApplyDeletesUnwantedObjects(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	nfttest.Reconcile(t, table, fullRuleset())
	want := ruleset.Ruleset{}
	nfttest.Reconcile(t, table, want)
	nfttest.CheckRuleset(t, table, want)
}

// rulesetWithElements returns a ruleset with one map of n addresses, and the transaction that creates it.
func rulesetWithElements(n int) (ruleset.Ruleset, ruleset.Transaction) {
	r := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	putSet(r, "many", setShape{key: keyTypes{ruleset.TypeIPv4Addr}, data: ruleset.TypeClassID}, podIPKey(0), ruleset.Value{Priority: 1})
	for i := range n {
		r.Sets["many"].Elements[podIPKey(i)] = ruleset.Value{Priority: uint32(i + 1)}
	}
	return r, ruleset.Diff(ruleset.Ruleset{}, r)
}

func TestSmallTransactionIsOneCommit(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	before := kernelGeneration(t, table)
	nfttest.Reconcile(t, table, fullRuleset())
	if got := kernelGeneration(t, table) - before; got != 1 {
		t.Errorf("%d generations, want 1", got)
	}
}

func TestLargeTransactionIsSplitIntoBatches(t *testing.T) {
	const count, limit = 20000, 64 << 10
	table := openTable(t, kithtest.NewNamespace(t), Option{MaxBatchBytes: limit})
	want, _ := rulesetWithElements(count)
	before := kernelGeneration(t, table)
	nfttest.Reconcile(t, table, want)
	if got := kernelGeneration(t, table) - before; got < 5 || got > 30 {
		t.Errorf("%d elements: got %d batches, want 5 to 30", count, got)
	}
	nfttest.CheckRuleset(t, table, want)
	for k, v := range want.Sets["many"].Elements {
		want.Sets["many"].Elements[k] = ruleset.Value{Priority: v.Priority + 1}
	}
	nfttest.Reconcile(t, table, want)
	nfttest.CheckRuleset(t, table, want)
	want.Sets["many"].Elements = nil
	nfttest.Reconcile(t, table, want)
	nfttest.CheckRuleset(t, table, want)
}

func TestTinyBatchesProduceSameRuleset(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t), Option{MaxBatchBytes: 512})
	nfttest.Reconcile(t, table, fullRuleset())
	nfttest.CheckRuleset(t, table, fullRuleset())
	nfttest.Reconcile(t, table, ruleset.Ruleset{})
	nfttest.CheckRuleset(t, table, ruleset.Ruleset{})
	nfttest.Reconcile(t, table, fullRuleset())
	reshaped := fullRuleset()
	reshaped.Sets["names"].Key = keyTypes{ruleset.TypeIfName}
	reshaped.Sets["names"].Elements = nil
	delete(reshaped.Chains, "guard")
	if tx := nfttest.Reconcile(t, table, reshaped); !tx.Replace {
		t.Errorf("a set of another type is not replaced: %+v", tx)
	}
	nfttest.CheckRuleset(t, table, reshaped)
}

func TestFailedApplyKeepsOldRuleset(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	want := fullRuleset()
	nfttest.Reconcile(t, table, want)
	for name, c := range map[string]struct {
		tx   ruleset.Transaction
		want string
	}{
		"element": {ruleset.Transaction{
			AddElements:    []ruleset.ElementChange{{Set: "identity4", Key: podIPKey(1), Value: ruleset.Value{Priority: 0x89abcdef}}},
			DeleteElements: []ruleset.ElementChange{{Set: "pods4", Key: exactKey("kith-nowhere\x00\x00\x00\x00", "\x02\x00\x00\x00\x00\x09", ipBytes("10.1.0.9"))}},
		}, "write table kith: delete from set pods4 element kith-nowhere . 02:00:00:00:00:09 . 10.1.0.9: no such file or directory"},
		"no chain": {ruleset.Transaction{
			AddElements: []ruleset.ElementChange{{Set: "identity4", Key: podIPKey(1)}},
			SetRules: []ruleset.Chain{{ChainSpec: ruleset.ChainSpec{Name: "allowed"}, Rules: []ruleset.Rule{
				{Exprs: exprList{ruleset.Verdict{Kind: ruleset.Jump, Chain: "nowhere"}}}}}},
		}, "write table kith: add rule to chain allowed_copy0: jump nowhere: no such file or directory"},
		"no set":    {ruleset.Transaction{AddElements: []ruleset.ElementChange{{Set: "nowhere"}}}, "write table kith: there is no set nowhere"},
		"short key": {ruleset.Transaction{AddElements: []ruleset.ElementChange{{Set: "pods4"}}}, "write table kith: set pods4: a key has 0 and 0 bytes, not 28"},
	} {
		err := table.Apply(t.Context(), c.tx)
		// Older kernels do not say which element they reject.
		if name == "element" && kithtest.IsLinuxBefore(t, 6, 1) && !strings.Contains(fmt.Sprint(err), " element ") {
			c.want = "write table kith: delete from set pods4: no such file or directory"
		}
		if err == nil || err.Error() != c.want {
			t.Errorf("%s: got %v, want %s", name, err, c.want)
		}
		if err := table.Apply(t.Context(), c.tx); !errors.Is(err, errMustReadFirst) {
			t.Errorf("%s: Apply after an error: got %v, want errMustReadFirst", name, err)
		}
		nfttest.CheckRuleset(t, table, want)
	}
}

// TestOversizedChainErrorIncludesChainNameAndRemedy checks the error for a chain that does not fit in one batch, and
// that the rules in effect stay unchanged.
func TestOversizedChainErrorIncludesChainNameAndRemedy(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	nfttest.Reconcile(t, table, fullRuleset())
	c := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: "names"}}
	rule := ruleset.Rule{Exprs: exprList{ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop}}, Comment: "much"}
	for range socketBufferBytes * 2 / 100 {
		c.Rules = append(c.Rules, rule)
	}
	err := table.Apply(t.Context(), ruleset.Transaction{SetRules: []ruleset.Chain{c, {ChainSpec: ruleset.ChainSpec{Name: "allowed"}, Rules: []ruleset.Rule{rule}}}})
	want := fmt.Sprintf("chain names (much) has %d rules, more than fit in one netlink batch: select its pods with fewer rules or, in a user namespace, raise net.core.wmem_max: ", len(c.Rules))
	if !errors.Is(err, unix.EMSGSIZE) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
	left := ruleset.Diff(nfttest.MustRead(t, table), fullRuleset())
	left.DeleteChains, left.DeleteSets = nil, nil // ignore the unused objects that the failed update left behind
	if !left.Empty() {
		t.Errorf("the failed update changed the rules in effect:\n%s", left)
	}
}

func TestExternalChangesAreDetectedAndReverted(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns, withoutOwner())
	want := fullRuleset()
	nfttest.Reconcile(t, table, want)
	for name, commands := range map[string]string{
		"rule in our chain":              "add rule inet kith forward tcp dport { 22, 23 } log accept",
		"rule before ours":               "insert rule inet kith in_1 accept",
		"rule deleted":                   "flush chain inet kith allowed",
		"element added":                  "add element inet kith identity4 { 10.9.9.9 : 1:1 }",
		"catch-all":                      "add element inet kith ingress4 { * : accept }",
		"element deleted":                "delete element inet kith cluster4 { 10.0.0.0/8 }",
		"element value changed":          "delete element inet kith identity4 { 10.1.0.5 }; add element inet kith identity4 { 10.1.0.5 : 1:1 }",
		"chain":                          "add chain inet kith mine { type filter hook input priority 0; policy drop; }; add rule inet kith mine accept",
		"chains that jump to each other": "add chain inet kith b; add chain inet kith a; add rule inet kith a jump b; add rule inet kith forward jump a",
		"verdict map added":              "add chain inet kith b; add map inet kith m { type mark : verdict; elements = { 1 : jump b } }; add rule inet kith forward meta mark vmap @m",
		"set of unknown type":            "add set inet kith s { type mark; flags timeout; }; add rule inet kith forward meta mark @s accept",
		"chain policy set to drop":       "add chain inet kith forward { type filter hook forward priority 0; policy drop; }",
		"table switched off":             "add table inet kith { flags dormant; }",
		"unrelated tables added":         "add table inet other; add chain inet other forward; add table ip kith; add set ip kith s { type mark; }",
		"everything deleted":             "flush ruleset",
	} {
		t.Run(name, func(t *testing.T) {
			if name == "catch-all" && kithtest.IsLinuxBefore(t, 5, 13) {
				t.Skip("NOT CHECKED here: catch-all elements require Linux 5.13")
			}
			nfttest.RunNft(t, ns, commands, "-f", "-")
			tx := nfttest.Reconcile(t, table, want)
			if tx.Empty() != (name == "unrelated tables added") {
				t.Errorf("the difference is %+v", tx)
			}
			nfttest.CheckRuleset(t, table, want)
		})
	}
}
