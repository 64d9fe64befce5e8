//go:build kernel

package kernel

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func currentNft() string { return cmp.Or(os.Getenv("KITH_NFT"), "nft") }

// boot loads the boot script with the nft tool, and then reads the table as a starting agent does.
func (l *lab) boot(program string, in nodefirewall.Input) {
	l.Helper()
	l.loadScript(program, nodefirewall.BootScript(in, time.Hour))
}

func (l *lab) loadScript(program, script string) {
	l.Helper()
	l.must(l.table.Close())
	cmd := exec.Command(program, "-f", "-")
	cmd.Stdin, cmd.Stderr = strings.NewReader(script), l.Output()
	var err error
	kithtest.InNamespace(l, l.node, func() { err = cmd.Run() })
	l.must(err)
	_, err = l.table.Read(l.Context())
	l.must(err)
}

func TestNftToolLoadsBootRulesThatMatchReferenceEvaluator(t *testing.T) {
	testBootRules(t, currentNft(), 15)
}

func TestOldNftToolLoadsBootRulesThatMatchReferenceEvaluator(t *testing.T) {
	old := os.Getenv("KITH_OLD_NFT")
	if old == "" {
		t.Skip("NOT CHECKED here: set KITH_OLD_NFT to the path of nft 0.9.8")
	}
	testBootRules(t, old, testscale.Count(t, 3))
}

func testBootRules(t *testing.T, program string, rounds int) {
	l, r := newLab(t), rand.New(rand.NewPCG(testscale.Seed(t, 1), 0))
	for range rounds {
		in := firewalltest.RandomInput(t, r, time.Now())
		in.Network.UnresponsiveNATNodes = nil
		in.Firewalls = append(slices.DeleteFunc(in.Firewalls, func(o nodefirewall.NodeFirewall) bool { return o.Window != policy.EnforcementWindow{} }), firewalltest.NodeFirewall(t, "closed", ""))
		l.boot(program, in)
		for range 30 {
			c := randomConnection(r, identity.TCP, identity.TCP, identity.UDP, protocolGRE)
			want := nodefirewall.Enforced(in.Firewalls, in.Network, in.Now).Decide(c).Allowed
			l.expect(c, want)
			if got, err := l.table.Accepts(c); got != want || err != nil {
				t.Fatalf("%+v: got the prediction %t (%v), want %t", c, got, err, want)
			}
		}
	}
}

// TestNftToolsBootTableIsAdoptedWithoutAGap uses small batches, so that recreating the table takes many commits.
func TestNftToolsBootTableIsAdoptedWithoutAGap(t *testing.T) {
	l := newLab(t, nft.Option{MaxBatchBytes: 16 << 10})
	objects := []nodefirewall.NodeFirewall{manyCIDRs(t, 2000), firewalltest.Confirmed(firewalltest.NodeFirewall(t, "ssh", "management: {from: [192.0.2.200/32]}"))}
	l.boot(currentNft(), nodefirewall.Input{Firewalls: objects, Network: firewalltest.Network(), Now: time.Now()})
	denied := l.open(dial(outsideHosts()[0], nodeIPs, identity.UDP, 81))
	defer denied.close()
	var done atomic.Bool
	var sender sync.WaitGroup
	stop := func() { done.Store(true); sender.Wait() }
	defer stop()
	sender.Go(func() {
		for !done.Load() {
			unix.Write(denied.client, []byte{0})
		}
	})
	kithtest.Eventually(t, "the flood has started", func() bool { return l.dropped() > 0 })
	l.enforce(objects...)
	stop()
	if _, err := unix.Read(denied.server, make([]byte, 1)); err == nil {
		t.Error("a denied packet arrived")
	}
	if left, err := l.table.newStandIn().exists(); left || err != nil || l.table.table.LacksOwner() {
		t.Errorf("got a stand-in: %t (%v), and a table without an owner: %t; want neither", left, err, l.table.table.LacksOwner())
	}
	if expiry, err := l.table.ExtendReopenTimer(t.Context(), time.Time{}); err != nil || expiry.IsZero() || time.Until(expiry) > 10*time.Minute {
		t.Errorf("got the expiry %s (%v), want the boot's lease of at most ten minutes", expiry, err)
	}
	l.expect(dial(outsideHosts()[0], nodeIPs, identity.TCP, 22), false)
}

// A node whose peers got new IPs needs them to start its agent, as with etcd.
func TestSavedFirewallExpiresEvenIfTheAgentRepairsIt(t *testing.T) {
	l := newLab(t)
	in := nodefirewall.Input{Firewalls: []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "closed", "")}, Network: firewalltest.Network(), Now: time.Now()}
	script, denied := nodefirewall.BootScript(in, time.Hour), dial(outsideHosts()[0], nodeIPs, identity.TCP, 81)
	l.loadScript(currentNft(), script)
	inherited, err := l.table.Read(t.Context())
	l.must(err)
	_, err = l.table.Sync(t.Context(), inherited)
	l.must(err)
	l.expect(denied, false)
	remaining, err := l.table.table.SetWriter().RemainingTimeouts(nodefirewall.BootSet)
	l.must(err)
	if longest := slices.Max(slices.Collect(maps.Values(remaining))); longest > 10*time.Minute {
		t.Errorf("got a time limit of %s, want at most ten minutes", longest)
	}

	l.must(l.table.table.Remove())
	l.loadScript(currentNft(), strings.ReplaceAll(script, "timeout 600s", "timeout 1s"))
	kithtest.Eventually(t, "the saved firewall expires", func() bool {
		remaining, err := l.table.table.SetWriter().RemainingTimeouts(nodefirewall.BootSet)
		return err == nil && len(remaining) == 0
	})
	l.expect(denied, true)
	l.enforce(in.Firewalls...)
	l.expect(dial(outsideHosts()[0], nodeIPs, identity.TCP, 82), false)
}

func TestNodeFirewallRemovesTheStandInOfAKilledAgent(t *testing.T) {
	l := newLab(t)
	standIn := l.table.newStandIn()
	_, err := standIn.sync(t.Context(), nodefirewall.Compile(nodefirewall.Input{Firewalls: []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "closed", "")}}))
	l.must(err)
	l.must(standIn.Close())
	l.enforce()
	if left, err := standIn.exists(); left || err != nil {
		t.Errorf("got a stand-in: %t (%v), want none", left, err)
	}
}
