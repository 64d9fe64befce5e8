//go:build kernel

package kernel

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func outsideHosts() []netip.Addr { return firewalltest.Clients()[:2] }

func randomConnection(r *rand.Rand, protocols ...identity.Protocol) nodefirewall.Connection {
	client, protocol := firewalltest.Pick(r, firewalltest.Clients()...), firewalltest.Pick(r, protocols...)
	if protocol == protocolGRE {
		return dial(client, nodeIPs, protocol, 0)
	}
	return dial(client, firewalltest.Pick(r, nodeIPs, nodeIPs, loadBalancerIPs, redirectedIPs), protocol, firewalltest.Pick(r, firewalltest.Ports()...))
}

// TestNodeFirewallMatchesReferenceEvaluator updates one table to a series of random firewalls. It checks new
// connections, both directions of open ones, and the prediction that kith why makes from the kernel's rules.
func TestNodeFirewallMatchesReferenceEvaluator(t *testing.T) {
	seed, rounds := testscale.Seed(t, 1), testscale.Count(t, 30)
	l, r := newLab(t), rand.New(rand.NewPCG(seed, 0))
	l.keepUDPEntries()
	open, verdicts := map[socketPair]nodefirewall.Connection{}, map[bool]int{}
	for range 10 {
		c := randomConnection(r, identity.UDP)
		p := l.open(c)
		defer p.close()
		if open[p] = c; !l.delivers(p.client, p.server) || !l.delivers(p.server, p.client) {
			t.Fatalf("%+v does not open", c)
		}
	}
	for round := range rounds {
		in := firewalltest.RandomInput(t, r, time.Now())
		l.write(in)
		f := nodefirewall.Enforced(in.Firewalls, in.Network, in.Now)
		if f.Restricted {
			l.extendReopenTimer(time.Hour)
		}
		for p, c := range open {
			if want, back, there := f.Decide(c), l.delivers(p.server, p.client), l.delivers(p.client, p.server); there != want.Allowed || back != want.Allowed {
				t.Errorf("open %+v: got requests %t and replies %t, want %+v", c, there, back, want)
			}
		}
		for range 40 {
			c := randomConnection(r, identity.TCP, identity.TCP, identity.TCP, identity.UDP, identity.UDP, protocolGRE)
			want := f.Decide(c).Allowed
			verdicts[want]++
			l.expect(c, want)
			if got, err := l.table.Accepts(c); got != want || err != nil {
				t.Errorf("%+v: got the prediction %t (%v), want %t", c, got, err, want)
			}
		}
		if t.Failed() {
			t.Fatalf("KITH_SEED=%d, firewall %d: %+v", seed, round, in)
		}
	}
	if t.Logf("%d allowed, %d denied", verdicts[true], verdicts[false]); len(verdicts) < 2 {
		t.Error("want both verdicts")
	}
}

func TestNodeFirewallLeavesOtherTrafficAlone(t *testing.T) {
	l := newLab(t)
	l.enforce(firewalltest.NodeFirewall(t, "closed", ""))
	for family, outside := range outsideHosts() {
		for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
			l.expect(dial(outside, nodeIPs, protocol, 80), false)
			l.expect(dial(outside, vmIPs, protocol, 80), true)
			for _, from := range [][]netip.Addr{nodeIPs, vmIPs, podIPs[1]} {
				l.expect(dial(from[family], outsideHosts(), protocol, 80), true)
			}
			for _, to := range [][]netip.Addr{nodeIPs, loadBalancerIPs, podIPs[0]} {
				l.expect(dial(podIPs[1][family], to, protocol, 80), true)
			}
		}
		l.expect(dial(outside, nodeIPs, 112, 0), true) // VRRP
		ping := l.bind([]identity.Protocol{unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6}[family], netip.AddrPortFrom(outside, 0))
		defer unix.Close(ping)
		if !l.arrives(func() int {
			l.must(unix.Sendto(ping, []byte{[]byte{8, 128}[family], 0, 0xf7, 0xff, 0, 0, 0, 0}, 0, sockaddr(netip.AddrPortFrom(nodeIPs[family], 0))))
			return ping
		}) {
			t.Errorf("%s: ping was dropped", outside)
		}
	}
}

func TestNodeFirewallDecidesUntrackedPacketsByTheirHeaders(t *testing.T) {
	l := newLab(t)
	l.addForeignChain(nftables.ChainTypeFilter, *nftables.ChainPriorityRaw, []expr.Any{&expr.Notrack{}})
	l.enforce(firewalltest.NodeFirewall(t, "web", "ingress: [{ports: [{port: 80}]}]"))
	for _, outside := range outsideHosts() {
		for port, want := range map[uint16]bool{22: true, 80: true, 81: false} {
			l.expect(dial(outside, nodeIPs, identity.TCP, port), want)
		}
	}
	l.expect(dial(firewalltest.Clients()[2], nodeIPs, identity.TCP, 81), true)
}

//kith:guest
func TestNodeFirewallReopensOnlyManagementPortsWithoutLease(t *testing.T) {
	l := newLab(t)
	l.enforce(firewalltest.Confirmed(firewalltest.NodeFirewall(t, "ssh", "management: {from: [192.0.2.200/32]}")))
	ssh := dial(outsideHosts()[0], nodeIPs, identity.TCP, 22)
	l.extendReopenTimer(2 * time.Second)
	kithtest.Eventually(t, "the lease expires", func() bool { return l.connects(ssh) })
	l.expect(dial(ssh.Client, nodeIPs, identity.TCP, 10250), false)
	l.expect(dial(ssh.Client, loadBalancerIPs, identity.TCP, 22), false)
	l.extendReopenTimer(2 * time.Second)
	l.extendReopenTimer(time.Hour)
	l.must(l.table.Close())
	l.enforce(firewalltest.Confirmed(firewalltest.NodeFirewall(t, "ssh", "management: {from: [192.0.2.128/32]}")))
	if expiry, err := l.table.ExtendReopenTimer(t.Context(), time.Time{}); err != nil || time.Until(expiry) < time.Minute {
		t.Errorf("got the expiry %s (%v) after a renewal, a restart and an update, want one in an hour", expiry, err)
	}
	l.expect(ssh, false)
}

func TestNodeFirewallReturnsToOldVersionWithoutAWrite(t *testing.T) {
	l := newLab(t)
	for _, remaining := range []time.Duration{time.Hour, -time.Second} {
		end := time.Now().Add(remaining)
		l.write(nodefirewall.Input{Network: firewalltest.Network(), Now: end.Add(-2 * time.Hour), Firewalls: []nodefirewall.NodeFirewall{
			firewalltest.NodeFirewall(t, "web", "ingress: [{ports: [{port: 80}]}]", "enforce-from="+end.Format(time.RFC3339)),
			firewalltest.NodeFirewall(t, "web-trial", "ingress: [{ports: [{port: 81}]}], management: {from: [192.0.2.200/32]}", "trial=lapses", "enforce-until="+end.Format(time.RFC3339)),
		}})
		l.extendReopenTimer(time.Hour)
		for port, want := range map[uint16]bool{22: remaining < 0, 80: remaining < 0, 81: remaining > 0} {
			l.expect(dial(outsideHosts()[0], nodeIPs, identity.TCP, port), want)
		}
	}
}

// manyCIDRs returns an object that allows port 80 from count CIDRs that cannot be merged, on both sides of the first
// outside host, which is one of them.
func manyCIDRs(t testing.TB, count int) nodefirewall.NodeFirewall {
	cidrs := []string{"192.0.2.9/32"}
	for i := range count - 1 {
		cidrs = append(cidrs, fmt.Sprintf("%d.%d.%d.0/%d", 100+i%2*100, i>>8, i&255, 25+i%8))
	}
	return firewalltest.NodeFirewall(t, "many", "ingress: [{ports: [{port: 80}, {port: 80, protocol: UDP}], from: ["+strings.Join(cidrs, ", ")+"]}]")
}

// TestNodeFirewallUpdatesNeitherLeakNorDrop uses small batches, so that even the table's creation takes many commits.
func TestNodeFirewallUpdatesNeitherLeakNorDrop(t *testing.T) {
	l := newLab(t, nft.Option{MaxBatchBytes: 16 << 10})
	allowed, denied := l.open(dial(outsideHosts()[0], loadBalancerIPs, identity.UDP, 80)), l.open(dial(outsideHosts()[0], nodeIPs, identity.UDP, 81))
	defer allowed.close()
	defer denied.close()
	if !l.delivers(allowed.client, allowed.server) {
		t.Fatal("the connection does not open")
	}
	var enforcing, done atomic.Bool
	var sender sync.WaitGroup
	defer sender.Wait()
	defer done.Store(true)
	sender.Go(func() {
		l.must(unix.SetNonblock(allowed.server, false))
		l.must(unix.SetsockoptTimeval(allowed.server, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 20}))
		for b := make([]byte, 16); !done.Load(); {
			if enforcing.Load() {
				unix.Write(denied.client, b)
			}
			unix.Write(allowed.client, b)
			if _, err := unix.Read(allowed.server, b); err == unix.EAGAIN {
				t.Error("an allowed packet was dropped")
				return
			}
		}
	})
	for i := range 10 {
		l.enforce(manyCIDRs(t, 500+i))
		enforcing.Store(true)
	}
	if _, err := unix.Read(denied.server, make([]byte, 16)); err == nil || l.dropped() == 0 {
		t.Errorf("got a denied packet: %t, and %d drops; want only drops", err == nil, l.dropped())
	}
}

//kith:guest
func TestNodeFirewallLogsServedPortsDespiteAScan(t *testing.T) {
	l := newLab(t)
	cut := l.open(dial(outsideHosts()[1], loadBalancerIPs, identity.UDP, 53))
	defer cut.close()
	l.delivers(cut.client, cut.server)
	for _, at := range []netip.AddrPort{netip.AddrPortFrom(nodeIPs[0], 10250), netip.AddrPortFrom(nodeIPs[1], 22)} {
		server := l.bind(identity.TCP, at)
		defer unix.Close(server)
		l.must(unix.Listen(server, 1))
	}
	l.enforce(firewalltest.NodeFirewall(t, "closed", ""), firewalltest.NodeFirewall(t, "draft", "management: {from: [192.0.2.200/32]}", "mode=audit"))
	has := l.readLog()
	scanner := l.bind(identity.UDP, netip.AddrPortFrom(outsideHosts()[0], 0))
	defer unix.Close(scanner)
	scan := func(port uint16) { unix.Sendto(scanner, []byte{0}, 0, sockaddr(netip.AddrPortFrom(nodeIPs[0], port))) }
	kithtest.Eventually(t, "the log is read", func() bool { scan(1); return has("deny_unserved 192.0.2.9 192.0.2.1:1") })
	for port := range uint16(3000) {
		scan(1000 + port)
	}
	l.send(dial(outsideHosts()[0], nodeIPs, identity.TCP, 10250))
	l.send(dial(outsideHosts()[0], loadBalancerIPs, identity.TCP, 443))
	l.send(dial(outsideHosts()[1], nodeIPs, identity.TCP, 22))
	l.delivers(cut.server, cut.client)
	for _, want := range []string{
		"deny_served 192.0.2.9 192.0.2.1:10250", "deny_served 192.0.2.9 198.51.100.1:443",
		"audit_served 2001:db8::9 [2001:db8::1]:22", "deny_reply 2001:db8::9 [2001:db8:1::1]:53",
	} {
		kithtest.Eventually(t, want, func() bool { return has(want) })
	}
}

func TestNodeFirewallTableIsRemovedWithTheLastObject(t *testing.T) {
	l := newLab(t)
	l.enforce(manyCIDRs(t, nodefirewall.MaxCIDRs))
	l.must(l.table.Close())
	l.enforce()
	if exists, err := l.table.exists(); exists || err != nil || l.table.table != nil {
		t.Errorf("got a table: %t (%v), and open sockets: %t; want neither", exists, err, l.table.table != nil)
	}
}

// TestNftToolReloadsFirewallTable checks that nft can load its own listing of the table. Some hosts save their ruleset
// and load it at boot.
func TestNftToolReloadsFirewallTable(t *testing.T) {
	l := newLab(t)
	l.enforce(firewalltest.Confirmed(firewalltest.NodeFirewall(t, "web", `ingress: [{from: ["::/0", 10.0.0.0/8], ports: [{port: 80}, {port: 9, protocol: SCTP}]}], management: {from: [192.0.2.0/25]}`)),
		firewalltest.NodeFirewall(t, "later", "", "enforce-from=2100-01-01T00:00:00Z"))
	run := func(ns netns.NsHandle, program, stdin string, args ...string) string {
		cmd := exec.Command(program, args...)
		cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), t.Output()
		var out []byte
		var err error
		kithtest.InNamespace(t, ns, func() { out, err = cmd.Output() })
		l.must(err)
		return string(out)
	}
	list, program := []string{"--stateless", "list", "table", "inet", nodefirewall.Table}, cmp.Or(os.Getenv("KITH_NFT"), "nft")
	run(l.node, "nft", "", list...)
	saved, other := run(l.node, program, "", list...), kithtest.NewNamespace(t)
	run(other, program, regexp.MustCompile(`flags owner.*`).ReplaceAllString(saved, ""), "-f", "-")
	if got, want := strings.Count(run(other, program, "", list...), "accept"), strings.Count(saved, "accept"); got != want {
		t.Errorf("got %d accepting rules after a reload, want %d", got, want)
	}
}

func TestExposureListsListenersAndOutsideClients(t *testing.T) {
	l := newLab(t)
	for _, c := range []nodefirewall.Connection{
		dial(outsideHosts()[0], nodeIPs, identity.TCP, 22), dial(firewalltest.Clients()[2], nodeIPs, identity.TCP, 6443),
		dial(outsideHosts()[1], nodeIPs, identity.TCP, 80), dial(outsideHosts()[1], loadBalancerIPs, identity.TCP, 22),
	} {
		p := l.open(c)
		defer p.close()
		l.arrives(func() int { return p.server })
	}
	for _, port := range []uint16{53, 51820} {
		defer unix.Close(l.bind(identity.UDP, netip.AddrPortFrom(nodeIPs[0], port)))
	}
	kithtest.InNamespace(t, l.node, func() {
		e, err := Exposure(nodefirewall.AsWritten([]nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "closed", "")}, firewalltest.Network()))
		slices.SortFunc(e.Listeners, func(a, b agentapi.Listener) int { return a.Address.Compare(b.Address) })
		for i := range e.DeniedConnections {
			e.DeniedConnections[i].Idle = 0 // it depends on the machine's speed
		}
		const want = "{[{TCP 192.0.2.1:22} {UDP 192.0.2.1:53} {TCP 192.0.2.1:6443} {TCP [2001:db8::1]:80}] [22 6443 9345] [192.0.2.9:10001] [{192.0.2.9:10001 22}] [{[2001:db8::9]:10003 [2001:db8::1]:80 false 0s}]}"
		if got := fmt.Sprint(e); got != want || err != nil {
			t.Errorf("got %s (%v), want %s", got, err, want)
		}
	})
}
