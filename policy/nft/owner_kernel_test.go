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
func runNftIgnoringErrors(t testing.TB, l *lab, commands string) {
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
func requireOwnedTables(t *testing.T) {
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
	if !table.isOwner() {
		t.Fatal("this process does not own the table")
	}
}

// TestOtherProcessesCannotChangeOwnedTable checks that while the owner is running, no nft command against its table or
// the whole ruleset lets a denied packet through.
func TestOtherProcessesCannotChangeOwnedTable(t *testing.T) {
	requireOwnedTables(t)
	runNft(t, kithtest.NewNamespace(t), "", "--version")
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress))
		mustOwn(t, l.table)
		before := mustRead(t, l.table)
		f := l.newFlow(l.remotePods[0], l.pods[0].endpoint, family, identity.UDP, 80)
		marker := newMarker()
		ctx, cancel := context.WithCancel(t.Context())
		var sending sync.WaitGroup
		sending.Go(func() {
			for tick := time.NewTicker(time.Millisecond); ctx.Err() == nil; <-tick.C {
				l.inject(l.mesh, l.frameToRouter(l.mesh, udpPacket(f, 1234, marker)))
			}
		})
		arrived := l.capturesMarker(l.pods[0].endpoint, marker, shortTimeout, func() {
			for _, commands := range []string{
				"flush ruleset", "flush table inet kith", "delete table inet kith",
				"insert rule inet kith forward_ingress accept", "flush chain inet kith forward_ingress",
				"add table inet kith { flags dormant; }", "flush ruleset\nadd table inet kith\nadd chain inet kith mine",
			} {
				runNftIgnoringErrors(t, l, commands)
			}
		})
		cancel()
		sending.Wait()
		if arrived {
			t.Error("a denied packet arrived")
		}
		checkKernelRuleset(t, l.table, before)
		must(t, "end", l.table.Close())
		marker = newMarker()
		if l.capturesMarker(l.pods[0].endpoint, marker, shortTimeout, func() { l.inject(l.mesh, l.frameToRouter(l.mesh, udpPacket(f, 1234, marker))) }) {
			t.Error("a denied packet arrived after the owner exited")
		}
		l.table = openTable(t, l.router.ns)
		mustOwn(t, l.table)
		runNftIgnoringErrors(t, l, "flush ruleset")
		if len(mustRead(t, l.table).Chains) == 0 {
			t.Error("flush ruleset deleted the next owner's table")
		}
	})
}

// TestTableOwnedByAnotherProcessReturnsErrOwned checks that a table is neither read nor changed while another process
// owns it, and is adopted after that process exits.
func TestTableOwnedByAnotherProcessReturnsErrOwned(t *testing.T) {
	requireOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	first, second := openTable(t, ns), openTable(t, ns)
	reconcileTable(t, first, fullRuleset())
	if _, err := second.Read(t.Context()); !errors.Is(err, ErrOwned) {
		t.Errorf("Read: got %v, want ErrOwned", err)
	}
	second.sets, second.planner = map[string]ruleset.SetSpec{}, transition.New(ruleset.Ruleset{}, func(ruleset.Transaction) bool { return true })
	if err := second.Apply(t.Context(), ruleset.Transaction{DeleteChains: []string{"allowed"}}); err == nil {
		t.Error("a chain of another process's table was deleted")
	}
	must(t, "end", first.Close())
	checkKernelRuleset(t, second, fullRuleset())
	mustOwn(t, second)
	reconcileTable(t, second, ruleset.Ruleset{})
}

// TestUnownedTableIsOwnedOnceRecreated checks that a table created without an owner is updated in place, and becomes
// owned only when it is recreated.
func TestUnownedTableIsOwnedOnceRecreated(t *testing.T) {
	requireOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	before, table := openTable(t, ns, withoutOwner()), openTable(t, ns)
	reconcileTable(t, before, fullRuleset())
	checkKernelRuleset(t, table, fullRuleset())
	if table.isOwner() {
		t.Error("reading an unowned table took ownership of it")
	}
	must(t, "write", table.Apply(t.Context(), ruleset.Transaction{AddChains: []ruleset.ChainSpec{{Name: "more"}}}))
	if _, ok := mustRead(t, table).Chains["more"]; !ok || table.isOwner() {
		t.Errorf("got chain present %t, table owned %t; want true, false", ok, table.isOwner())
	}
	before.conn.DelTable(before.nftTable)
	must(t, "delete table", before.conn.Flush())
	reconcileTable(t, table, fullRuleset())
	mustOwn(t, table)
	table.conn.DelTable(table.nftTable)
	table.conn.AddTable(&nftables.Table{Name: ruleset.Table, Family: nftables.TableFamilyINet})
	must(t, "recreate table", table.conn.Flush())
	mustOwn(t, table)
}

// TestFeatureProbesCommitNothing checks that probing for kernel features leaves the nftables generation unchanged.
func TestFeatureProbesCommitNothing(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	before := kernelGeneration(t, table)
	var limit, reset error
	kithtest.Inside(t, ns, func() { limit, reset = CanLimit(), CanReset() })
	if err := errors.Join(limit, reset); err != nil {
		t.Error(err)
	}
	openTable(t, ns)
	if after := kernelGeneration(t, table); after != before {
		t.Errorf("got generation %d, want %d", after, before)
	}
	var unknown error
	kithtest.Inside(t, ns, func() { unknown = probeExpr(&expr.Lookup{SourceRegister: 1, SetName: "missing"}) })
	if unknown == nil {
		t.Error("probing an invalid expression returned no error")
	}
}
