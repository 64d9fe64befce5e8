package nodefirewall_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
)

func randomConnection(r *rand.Rand) nodefirewall.Connection {
	c := nodefirewall.Connection{Client: firewalltest.Pick(r, firewalltest.Clients()...), Protocol: firewalltest.Pick(r, identity.TCP, identity.TCP, identity.UDP, identity.SCTP, 47)}
	family := c.Client.BitLen() / 128
	c.Dialed = netip.AddrPortFrom(firewalltest.Network().Nodes[2*family].Addr(), firewalltest.Pick(r, firewalltest.Ports()...)-firewalltest.Pick[uint16](r, 0, 0, 1))
	c.Server = firewalltest.Pick(r, c.Dialed, netip.AddrPortFrom(firewalltest.Network().PodCIDRs[family].Addr(), 80))
	return c
}

func TestCompiledRulesMatchReferenceAtAnyLaterTime(t *testing.T) {
	for seed := range testscale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(seed, 0))
		in := firewalltest.RandomInput(t, r, testTime)
		table, timerRuns := nodefirewall.Compile(in), seed%4 > 0
		if timer := table.Sets[nodefirewall.ReopenTimerSet]; timer != nil && timerRuns {
			timer.Elements = map[ruleset.Key]ruleset.Value{nodefirewall.ReopenTimerElement().Key: {}}
		}
		for range 100 {
			c, now := randomConnection(r), testTime.Add(firewalltest.Pick(r, 0, time.Hour-time.Second, time.Hour))
			if r.IntN(4) == 0 {
				c.Server = netip.AddrPortFrom(c.Dialed.Addr().Next(), firewalltest.Pick[uint16](r, 22, 80, 6443))
			}
			f := nodefirewall.Enforced(in.Firewalls, in.Network, now)
			f.Restricted = f.Restricted && timerRuns
			if got, err := nodefirewall.Simulate(compiletest.MemoryTable(table), c, now); got != f.Decide(c).Allowed || err != nil {
				t.Fatalf("seed %d, %+v at %s: got %t (%v), want %+v\n%s", seed, c, now, got, err, f.Decide(c), table)
			}
		}
	}
}

func TestNetworkTrustsOnlyVerifiedAddresses(t *testing.T) {
	nodes := []overlay.Node{
		{Name: "hub", Addresses: kithtest.Addrs("10.0.0.1"), Hub: "192.0.2.1:51820", NATEndpoints: "home 192.0.2.3:1 192.0.2.3:2\ndeleted 192.0.2.4:1 192.0.2.4:2\n"},
		{Name: "home", Addresses: kithtest.Addrs("192.168.0.2"), Labels: map[string]string{overlay.SiteLabel: "home"}, NATEndpoints: "hub 192.0.2.5:1 192.0.2.5:2\n"},
		{Name: "cloud", UnverifiedIPs: kithtest.Addrs("192.0.2.6")},
	}
	for _, tt := range []struct{ client, listed, unresponsive, want string }{
		{"192.168.0.2", "10.9.0.0/16", "", "[22 8443 10250]"},
		{"192.0.2.3", "10.9.0.0/16", "", "[8443]"},
		{"192.0.2.6", "10.9.0.0/16", "", "[8443]"},
		{"192.0.2.4", "10.9.0.0/16", "", "[]"},
		{"192.0.2.5", "10.9.0.0/16", "", "[]"},
		{"192.0.2.9", "10.9.0.0/16", "cloud", "[]"},
		{"192.0.2.9", "10.9.0.0/16", "home", "[8443]"},
		{"192.0.2.9", "192.0.2.3/32", "home", "[]"},
	} {
		n := nodefirewall.NewNetwork(nodes[0], nodes, kithtest.AddrPorts("192.0.2.1:8443"), []string{tt.unresponsive})
		f := nodefirewall.AsWritten([]nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "a", "management: {from: ["+tt.listed+"]}")}, n)
		got := slices.DeleteFunc([]uint16{22, 8443, 10250}, func(port uint16) bool {
			to := netip.AddrPortFrom(nodes[0].Addresses[0], port)
			return !f.Decide(nodefirewall.Connection{Client: netip.MustParseAddr(tt.client), Protocol: identity.TCP, Dialed: to, Server: to}).Allowed
		})
		if fmt.Sprint(got) != tt.want {
			t.Errorf("%+v: got the open ports %v", tt, got)
		}
	}
}

func TestConditionsAreTrueOnlyWithEveryNodesReport(t *testing.T) {
	const spec = "management: {from: [10.0.0.0/8]}"
	confirmed := firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", spec))
	for _, tt := range []struct {
		object nodefirewall.NodeFirewall
		report string
		live   bool
		want   string
	}{
		{confirmed, "VERSION:restricted", true, "True/Enforced True/Confirmed"},
		{confirmed, "VERSION:restricted", false, "Unknown/AgentUnresponsive Unknown/AgentUnresponsive"},
		{confirmed, "VERSION:reopened", true, "True/Enforced False/PortsOpen"},
		{confirmed, "older:restricted", true, "False/Pending False/Pending"},
		{confirmed, "", true, "False/Pending False/Pending"},
		{firewalltest.NodeFirewall(t, "a", spec), "VERSION:open", true, "True/Enforced False/Unconfirmed"},
		{firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", spec, "mode=audit")), "VERSION:open", true, "False/AuditMode False/AuditMode"},
		{firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", spec+`, ingress: [{from: ["::/1", "8000::/1"]}]`)), "VERSION:restricted", true, "True/Enforced False/OpenedByRule"},
		{firewalltest.NodeFirewall(t, "a", "nodeSelector: {matchLabels: {a: b}}"), "", true, "False/NoNodeSelected False/NotRequested"},
	} {
		all := []nodefirewall.NodeFirewall{tt.object}
		node := nodefirewall.ReportingNode{Node: conditions.Node{Name: "n", Live: tt.live}}
		node.Report.Firewall = strings.Replace(tt.report, "VERSION", nodefirewall.Version(all), 1)
		c := nodefirewall.Conditions(all, []nodefirewall.ReportingNode{node}, firewalltest.Network(), testTime)["a"]
		if got := fmt.Sprintf("%s/%s %s/%s", c[1].Status, c[1].Reason, c[2].Status, c[2].Reason); got != tt.want {
			t.Errorf("report %q: got %s, want %s", tt.report, got, tt.want)
		}
	}
}

func TestRuleDoesNotExposeRestrictedAPIServerThroughAService(t *testing.T) {
	f := nodefirewall.AsWritten([]nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "a", "ingress: [{ports: [{port: 443}]}], management: {from: [192.0.2.200/32]}")}, firewalltest.Network())
	for client, want := range map[string]bool{"192.0.2.9": false, "192.0.2.200": true, "192.0.2.3": true} {
		to := kithtest.AddrPorts("10.96.0.1:443", "192.0.2.2:6443")
		if got := f.Decide(nodefirewall.Connection{Client: netip.MustParseAddr(client), Protocol: identity.TCP, Dialed: to[0], Server: to[1]}); got.Allowed != want {
			t.Errorf("%s: got %+v, want allowed %t", client, got, want)
		}
	}
}

func TestSuspendedObjectResumesWhenItsTrialIsDeleted(t *testing.T) {
	const end = "=2026-01-01T00:05:00Z"
	all := []nodefirewall.NodeFirewall{
		firewalltest.NodeFirewall(t, "a", "ingress: [{ports: [{port: 80}]}]", "trial=waits", "enforce-from"+end), firewalltest.NodeFirewall(t, "a-trial", "", "trial=lapses", "enforce-until"+end),
	}
	if nodefirewall.ResumeAbandoned(all); allows(80, all...) {
		t.Error("got the old version enforced during the trial")
	}
	if nodefirewall.ResumeAbandoned(all[:1]); allows(10250, all[0]) {
		t.Error("got an open node after the trial's deletion, want the old version")
	}
}
