//go:build kernel

package nft

import (
	"context"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

func openReader(t testing.TB, ns int) *Reader {
	t.Helper()
	r, err := OpenReader(Option{NamespaceFD: ns})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// TestKernelTableGivesSameSimulatedVerdictsAsWrittenRuleset checks that simulating a flow against a View of the
// kernel's table gives the same verdict as simulating it against the ruleset that was written.
func TestKernelTableGivesSameSimulatedVerdictsAsWrittenRuleset(t *testing.T) {
	for seed := range testscale.Seeds(t, 12) {
		ns := kithtest.NewNamespace(t)
		table, reader := openTable(t, ns), openReader(t, int(ns))
		r := random.New(seed)
		c := random.Cluster(r)
		in := compiletest.NodeInput(c, c.Nodes[0].Name)
		compiler := compiletest.CompilerOf(in)
		want := compiler.Ruleset()
		nfttest.Reconcile(t, table, want)
		network := compile.Network{Node: c.Nodes[0].Name, Nodes: c.Nodes, APIServer: c.APIServer}
		for range 60 {
			f := random.Flow(r, c)
			passes, _, err := sim.ForNode(network, in.Attachments, compiletest.MemoryTable(want)).IsDelivered(f)
			if err != nil {
				t.Fatal(err)
			}
			err = reader.WithView(func(v *View) error {
				got, by, err := sim.ForNode(network, in.Attachments, v).IsDelivered(f)
				if err == nil && got != passes {
					t.Errorf("seed %d: %v passes: %t (%s), as written %t\n%s", seed, f, got, by, passes, random.Describe(c))
				}
				return err
			})
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
	}
}

// TestReaderRetriesAfterConcurrentCommit checks that Reader.WithView calls its callback again if the table changes
// during the callback, and that a missing table has no chains.
func TestReaderRetriesAfterConcurrentCommit(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table, reader := openTable(t, ns), openReader(t, int(ns))
	if err := reader.WithView(func(v *View) error {
		if n := len(v.BaseChains()); n != 0 {
			t.Errorf("without a table there are %d chains", n)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	looks := 0
	if err := reader.WithView(func(v *View) error {
		if looks++; looks == 1 {
			nfttest.Reconcile(t, table, compiletest.Compile(compiletest.Input{}))
		}
		return nil
	}); err != nil || looks != 2 {
		t.Errorf("%d looks, want 2: %v", looks, err)
	}
}

// TestReadingUndecodableRuleReturnsError checks that View.Rules returns an error for a rule that it cannot decode,
// instead of treating the rule as one that lets every packet pass.
func TestReadingUndecodableRuleReturnsError(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table, reader := openTable(t, ns, withoutOwner()), openReader(t, int(ns))
	nfttest.Reconcile(t, table, compiletest.Compile(compiletest.Input{}))
	nfttest.RunNft(t, ns, "", "insert", "rule", "inet", "kith", "forward_egress", "ip", "ttl", "7", "drop")
	err := reader.WithView(func(v *View) error { _, err := v.Rules("forward_egress"); return err })
	if err == nil || !strings.Contains(err.Error(), "rule 0 of chain forward_egress was not written by this version of Kith") {
		t.Error(err)
	}
}

// BenchmarkLook measures simulating one flow against the kernel's table in a cluster of 50,000 pods.
func BenchmarkLook(b *testing.B) {
	ns := kithtest.NewNamespace(b)
	table, reader := openTable(b, ns), openReader(b, int(ns))
	r := random.New(1)
	c := random.Cluster(r)
	in := compiletest.NodeInput(c, c.Nodes[0].Name)
	want := compiletest.Compile(in)
	for i := range 50_000 {
		want.Sets[ruleset.MapIdentity4].Elements[podIPKey(i)] = ruleset.Value{Priority: 1}
	}
	if err := table.Apply(context.Background(), ruleset.Diff(nfttest.MustRead(b, table), want)); err != nil {
		b.Fatal(err)
	}
	network := compile.Network{Node: c.Nodes[0].Name, Nodes: c.Nodes, APIServer: c.APIServer}
	flow := policy.Flow{Source: in.Attachments[0].Addresses[0], Destination: c.Nodes[1].MeshIPs[0], Protocol: 6, Port: 80}
	b.ReportAllocs()
	for b.Loop() {
		if err := reader.WithView(func(v *View) error {
			_, _, err := sim.ForNode(network, in.Attachments, v).IsDelivered(flow)
			return err
		}); err != nil {
			b.Fatal(err)
		}
	}
}
