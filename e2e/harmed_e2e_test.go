//go:build e2e

package e2e

import (
	"context"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// nodeFault is a fault on the server pod's node, with the expected result of kith why. inject must be idempotent.
type harm struct {
	do, undo func() error
	situation
}

// TestWhyNamesNodeFaults checks that kith why names the faulty node and its fault when asked about a pod on that node.
// Each fault is reverted afterward.
func TestHarmedNodes(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testLimit)
	defer cancel()
	s := newSituations(ctx, t, kithProgram(ctx, t))
	s.patience = "3s"
	tiersApply(ctx, t, attacksPod("why", "front", s.near)+attacksPod("why", "back", s.far))
	kubectl(ctx, t, "-n", "why", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	s.locate(ctx)
	rules := func(text string) func() error {
		return func() error { _, err := shared.ExecRun(s.far, "nft", text); return err }
	}
	signal := func(to unix.Signal) func() error {
		return func() error { return shared.Signal(s.far, "kith-agent", to) }
	}
	// Inject the MTU black hole first, because it takes the longest to detect.
	const hole = "add table inet hole; add chain inet hole in { type filter hook prerouting priority -400; }; " +
		"add rule inet hole in udp dport { 51820, 51821 } meta length > 1300 drop"
	if err := rules(hole)(); err != nil {
		t.Fatal(err)
	}
	nothing := func() error { return nil }
	for _, h := range []harm{
		{rules("add table inet strange; add chain inet strange closed { type filter hook forward priority 10; policy drop; }"), rules("delete table inet strange"),
			situation{staged: "foreign firewall", code: 1, at: "ingress", says: "chain inet strange closed has policy drop"}},
		{signal(unix.SIGSTOP), signal(unix.SIGCONT),
			situation{staged: "agent down", code: 2, at: "ingress", says: "could not be verified: node FAR was not checked: "}},
		{func() error { return shared.FillConnections(s.far) }, func() error { return shared.ForgetConnections(s.far) },
			situation{staged: "table of connections full", code: 2, at: "tunnel", lost: true, says: "its conntrack table may be full"}},
		{nothing, rules("delete table inet hole"),
			situation{staged: "black hole", says: "the network between the nodes drops larger packets"}},
		{func() error { return shared.Cut(s.far) }, func() error { return shared.Heal(s.far) },
			situation{staged: "node down", code: 1, at: "tunnel", says: "NEAR has had no response from FAR through the tunnel for"}},
		// Nodes probe the path MTU again when they reconnect.
		{nothing, nothing, situation{staged: "all is right again", says: "listens on 8080/TCP", unsaid: "drops larger packets"}},
	} {
		h.from, h.to, h.says = "front", "back:8080", s.places.Replace(h.says)
		t.Run(h.staged, func(t *testing.T) { s.harmed(t, h) })
	}
}

// checkNodeFault injects a fault, waits until kith why names it, and reverts it on cleanup.
func (s *situations) harmed(t *testing.T, h harm) {
	in := *s
	in.T = t
	if err := h.do(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := h.undo(); err != nil {
			t.Error(err)
		}
	})
	var connecting sync.WaitGroup // connect concurrently with kith why, because both mostly wait for timeouts
	connecting.Go(func() { in.connects(h.situation) })
	defer connecting.Wait()
	for began := time.Now(); ; {
		first, err := in.asked(h.situation)
		if err == nil {
			t.Logf("after %s: %s", time.Since(began).Round(time.Millisecond), first)
			return
		}
		if time.Since(began) > time.Minute {
			t.Fatal(err)
		}
		t.Logf("not yet, after %s: %s", time.Since(began).Round(time.Millisecond), first)
		// Inject the fault again, because a full conntrack table gains space whenever an entry expires or is evicted.
		if err := h.do(); err != nil {
			t.Fatal(err)
		}
	}
}
