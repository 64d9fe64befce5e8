//go:build kernel

package datapathtest

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
)

// runNftIgnoringErrors passes commands to the nft tool, and only logs the result, because the kernel may reject them.
func runNftIgnoringErrors(t testing.TB, l *lab, commands string) {
	t.Helper()
	kithtest.InNamespace(t, l.router.ns, func() {
		cmd := exec.Command("nft", "-f", "-")
		cmd.Stdin = bytes.NewBufferString(commands)
		out, err := cmd.CombinedOutput()
		t.Logf("%s: %v %s", commands, err, bytes.TrimSpace(out))
	})
}

// checkTableIsOwned reports a test error unless the kernel's nftables table is owned by the lab's socket. Ownership
// shows as ErrOwned when a second nft.Table tries to read the table.
func (l *lab) checkTableIsOwned() {
	l.Helper()
	nfttest.MustRead(l, l.table)
	if _, err := openTable(l, l.router.ns).Read(l.Context()); !errors.Is(err, nft.ErrOwned) {
		l.Errorf("Read through another socket: got %v, want ErrOwned", err)
	}
}

// TestOtherProcessesCannotChangeOwnedTable checks that while the owner is running, no nft command against its table or
// the whole ruleset lets a denied packet through.
func TestOtherProcessesCannotChangeOwnedTable(t *testing.T) {
	nfttest.RequireOwnedTables(t)
	nfttest.RunNft(t, kithtest.NewNamespace(t), "", "--version")
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress))
		l.checkTableIsOwned()
		before := nfttest.MustRead(t, l.table)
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
		nfttest.CheckRuleset(t, l.table, before)
		must(t, "end", l.table.Close())
		marker = newMarker()
		if l.capturesMarker(l.pods[0].endpoint, marker, shortTimeout, func() { l.inject(l.mesh, l.frameToRouter(l.mesh, udpPacket(f, 1234, marker))) }) {
			t.Error("a denied packet arrived after the owner exited")
		}
		l.table = openTable(t, l.router.ns)
		l.checkTableIsOwned()
		runNftIgnoringErrors(t, l, "flush ruleset")
		if len(nfttest.MustRead(t, l.table).Chains) == 0 {
			t.Error("flush ruleset deleted the next owner's table")
		}
	})
}
