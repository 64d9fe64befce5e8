//go:build kernel

package nft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// runNftIgnoringErrors passes commands to the nft tool, and only logs the result, because the kernel may reject them.
func tryTool(t testing.TB, l *lab, commands string) {
	t.Helper()
	kithtest.Inside(t, l.router.ns, func() {
		cmd := exec.Command("nft", "-f", "-")
		cmd.Stdin = bytes.NewBufferString(commands)
		out, err := cmd.CombinedOutput()
		t.Logf("%s: %v %s", commands, err, bytes.TrimSpace(out))
	})
}

// requireOwnedTables skips a test on kernels without NFT_TABLE_F_PERSIST. It checks the kernel version instead of
// probing, so that a broken probe fails the test.
func needOwnedTables(t *testing.T) {
	t.Helper()
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	must(t, "read the kernel's version", err)
	var major, minor int
	_, err = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	must(t, "parse the kernel's version", err)
	if major < 6 || major == 6 && minor < 9 {
		t.Skipf("NOT CHECKED here: persistent owned tables require Linux 6.9, and this is %d.%d", major, minor)
	}
}

// mustOwn fails the test unless this process owns the table.
func mustOwn(t testing.TB, table *Table) {
	t.Helper()
	mustRead(t, table)
	if !table.owns() {
		t.Fatal("the table is not this process's alone")
	}
}

// TestOtherProcessesCannotChangeOwnedTable checks that while the owner is running, no nft command against its table or
// the whole ruleset lets a denied packet through.
func TestNobodyOpensTheTable(t *testing.T) {
	needOwnedTables(t)
	nftTool(t, kithtest.NewNamespace(t), "", "--version")
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.under(isolates("pod0", policy.Ingress))
		mustOwn(t, l.table)
		before := mustRead(t, l.table)
		f := l.between(l.remotes[0], l.pods[0].end, family, identity.UDP, 80)
		word := newWord()
		ctx, cancel := context.WithCancel(t.Context())
		var sending sync.WaitGroup
		sending.Go(func() {
			for tick := time.NewTicker(time.Millisecond); ctx.Err() == nil; <-tick.C {
				l.inject(l.mesh, l.toRouter(l.mesh, udpPacket(f, 1234, word)))
			}
		})
		arrived := l.seen(l.pods[0].end, word, soon, func() {
			for _, commands := range []string{
				"flush ruleset", "flush table inet kith", "delete table inet kith",
				"insert rule inet kith forward_ingress accept", "flush chain inet kith forward_ingress",
				"add table inet kith { flags dormant; }", "flush ruleset\nadd table inet kith\nadd chain inet kith mine",
			} {
				tryTool(t, l, commands)
			}
		})
		cancel()
		sending.Wait()
		if arrived {
			t.Error("a denied packet arrived")
		}
		sameRuleset(t, l.table, before)
		must(t, "end", l.table.Close())
		word = newWord()
		if l.seen(l.pods[0].end, word, soon, func() { l.inject(l.mesh, l.toRouter(l.mesh, udpPacket(f, 1234, word))) }) {
			t.Error("a denied packet arrived after the owner's end")
		}
		l.table = openTable(t, l.router.ns)
		mustOwn(t, l.table)
		tryTool(t, l, "flush ruleset")
		if len(mustRead(t, l.table).Chains) == 0 {
			t.Error("the next owner's table went with all others")
		}
	})
}

// TestTableOwnedByAnotherProcessReturnsErrOwned checks that a table is neither read nor changed while another process
// owns it, and is adopted after that process exits.
func TestTableOfAnotherProcess(t *testing.T) {
	needOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	first, second := openTable(t, ns), openTable(t, ns)
	converge(t, first, everything())
	if _, err := second.Read(t.Context()); !errors.Is(err, ErrOwned) {
		t.Errorf("reading gives %v", err)
	}
	second.sets, second.planner = map[string]ruleset.SetSpec{}, transition.New(ruleset.Ruleset{}, func(ruleset.Transaction) bool { return true })
	if err := second.Apply(t.Context(), ruleset.Transaction{DeleteChains: []string{"allowed"}}); err == nil {
		t.Error("another's chain could be deleted")
	}
	must(t, "end", first.Close())
	sameRuleset(t, second, everything())
	mustOwn(t, second)
	converge(t, second, ruleset.Ruleset{})
}

// TestUnownedTableIsOwnedOnceRecreated checks that a table created without an owner is updated in place, and becomes
// owned only when it is recreated.
func TestTableWithoutOwner(t *testing.T) {
	needOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	before, table := openTable(t, ns, shared()), openTable(t, ns)
	converge(t, before, everything())
	sameRuleset(t, table, everything())
	if table.owns() {
		t.Error("a table without an owner has one")
	}
	must(t, "write", table.Apply(t.Context(), ruleset.Transaction{AddChains: []ruleset.ChainSpec{{Name: "more"}}}))
	if _, ok := mustRead(t, table).Chains["more"]; !ok || table.owns() {
		t.Errorf("there %t, owner %t", ok, table.owns())
	}
	before.conn.DelTable(before.kernel)
	must(t, "delete table", before.conn.Flush())
	converge(t, table, everything())
	mustOwn(t, table)
	table.conn.DelTable(table.kernel)
	table.conn.AddTable(&nftables.Table{Name: ruleset.Table, Family: nftables.TableFamilyINet})
	must(t, "recreate table", table.conn.Flush())
	mustOwn(t, table)
}

// TestFeatureProbesCommitNothing checks that probing for kernel features leaves the nftables generation unchanged.
func TestQuestionsChangeNothing(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	before := generation(t, table)
	var limit, reset error
	kithtest.Inside(t, ns, func() { limit, reset = CanLimit(), CanReset() })
	if err := errors.Join(limit, reset); err != nil {
		t.Error(err)
	}
	openTable(t, ns)
	if after := generation(t, table); after != before {
		t.Errorf("the kernel's ruleset is of generation %d, was of %d", after, before)
	}
	var unknown error
	kithtest.Inside(t, ns, func() { unknown = try(&expr.Lookup{SourceRegister: 1, SetName: "missing"}) })
	if unknown == nil {
		t.Error("what the kernel refuses passes for something that it can do")
	}
}
