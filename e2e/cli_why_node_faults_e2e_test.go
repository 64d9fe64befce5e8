//go:build e2e

package e2e

import (
	"context"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// nodeFault is a fault on the server pod's node, with the expected result of kith why. inject must be idempotent.
type nodeFault struct {
	inject, undo func() error
	whyScenario
}

// TestWhyReportsFaultyNodeAndCause checks that `kith why`, when asked about a pod on a faulty node, reports the node
// and its fault. Each fault is reverted afterward.
func TestWhyReportsFaultyNodeAndCause(t *testing.T) {
	fixture.SkipUnlessFull(t, "adds slow faults to those of TestWhyAgreesWithRealConnections")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	s := newWhyFixture(ctx, t)
	s.cli.CLI.RequestTimeout = 3 * time.Second
	applyYAML(ctx, t, agnhostPod("why", "front", s.nearNode)+agnhostPod("why", "back", s.farNode))
	kubectl(ctx, t, "-n", "why", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	s.discoverAddresses(ctx)
	rules := func(text string) func() error {
		return func() error { _, err := sharedCluster.ExecOutput(s.farNode, "nft", text); return err }
	}
	signal := func(to unix.Signal) func() error {
		return func() error { return sharedCluster.Signal(s.farNode, "kith-agent", to) }
	}
	// Inject the MTU black hole first, because it takes the longest to detect.
	const hole = "add table inet hole; add chain inet hole in { type filter hook prerouting priority -400; }; " +
		"add rule inet hole in udp dport { 51820, 51821 } meta length > 1300 drop"
	if err := rules(hole)(); err != nil {
		t.Fatal(err)
	}
	nothing := func() error { return nil }
	for _, h := range []nodeFault{
		{rules("add table inet strange; add chain inet strange closed { type filter hook forward priority 10; policy drop; }"), rules("delete table inet strange"),
			whyScenario{name: "foreign firewall", wantCode: 1, wantHop: "ingress", wantText: "chain inet strange closed has policy drop"}},
		{signal(unix.SIGSTOP), signal(unix.SIGCONT),
			whyScenario{name: "agent down", wantCode: 2, wantHop: "ingress", wantText: "could not be verified: node FAR was not checked: "}},
		{func() error { return sharedCluster.FillConntrack(s.farNode) }, func() error { return sharedCluster.RemoveConntrackFiller(s.farNode) },
			whyScenario{name: "conntrack table full", wantCode: 2, wantHop: "tunnel", connectionFails: true, wantText: "its conntrack table may be full"}},
		{nothing, rules("delete table inet hole"),
			whyScenario{name: "black hole", wantText: "the network between the nodes drops larger packets"}},
		{func() error { return sharedCluster.Disconnect(s.farNode) }, func() error { return sharedCluster.Reconnect(s.farNode) },
			whyScenario{name: "node down", wantCode: 1, wantHop: "tunnel", wantText: "NEAR has had no response from FAR through the tunnel for"}},
		// The MTU warning must be gone too, because nodes probe the path MTU again when they reconnect.
		{nothing, nothing, whyScenario{name: "all faults repaired", wantText: "listens on 8080/TCP", forbiddenText: "drops larger packets"}},
	} {
		h.from = "front"
		h.to = "back:8080"
		h.wantText = s.placeholders.Replace(h.wantText)
		t.Run(h.name, func(t *testing.T) { s.checkNodeFault(t, h) })
	}
}

// checkNodeFault injects a fault, waits until `kith why` reports it, and reverts the fault on cleanup.
func (f *whyFixture) checkNodeFault(t *testing.T, h nodeFault) {
	in := *f
	in.T = t
	if err := h.inject(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := h.undo(); err != nil {
			t.Error(err)
		}
	})
	// Run the real connection and `kith why` concurrently to save time: both mostly wait for timeouts.
	var connecting sync.WaitGroup
	connecting.Go(func() { in.checkRealConnection(h.whyScenario) })
	defer connecting.Wait()
	for start := time.Now(); ; {
		first, err := in.runWhy(h.whyScenario)
		if err == nil {
			t.Logf("after %s: %s", time.Since(start).Round(time.Millisecond), first)
			return
		}
		if time.Since(start) > time.Minute {
			t.Fatal(err)
		}
		t.Logf("not yet, after %s: %s", time.Since(start).Round(time.Millisecond), first)
		// Inject the fault again, because a full conntrack table gains space whenever an entry expires or is evicted.
		if err := h.inject(); err != nil {
			t.Fatal(err)
		}
	}
}
