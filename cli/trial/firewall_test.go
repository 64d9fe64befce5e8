package trial

import (
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func oneNodeCheck(before ...nodefirewall.NodeFirewall) *accessCheck {
	return &accessCheck{before: before, agents: []cluster.Agent{{Node: "n", Object: &corev1.Node{}}}, exposures: make([]agentapi.HostExposure, 1)}
}

func TestOnlyDenialsOfLikelyClientsFailATrial(t *testing.T) {
	denied := func(client string, target flow.FirewallTarget, ports ...uint16) (all []flow.Record) {
		for _, port := range ports {
			r := flow.Record{Node: "n", Protocol: "TCP", Firewall: target, Source: flow.Endpoint{Address: netip.MustParseAddr(client)}, Destination: flow.Endpoint{Port: port, Owner: &flow.Owner{}}}
			if port == 22 || port == 6443 {
				r.Decision = &flow.Decision{Tier: nodefirewall.ManagementTier}
			}
			all = append(all, r)
		}
		return all
	}
	scan := denied("192.0.2.7", flow.TargetUnserved, 1, 2, 3, 4, 5)
	for name, tt := range map[string]struct {
		records []flow.Record
		want    int
	}{
		"client":                    {denied("192.0.2.9", flow.TargetServed, 80, 80, 81), 2},
		"scanner":                   {denied("192.0.2.7", flow.TargetServed, 80), 0},
		"scanner's open connection": {denied("192.0.2.7", flow.TargetConnection, 80), 1},
		"retries of a closed port":  {append(denied("192.0.2.9", flow.TargetUnserved, 1, 1, 1, 1, 1), denied("192.0.2.9", flow.TargetServed, 80)...), 1},
		"denied before the trial":   {denied("192.0.2.9", flow.TargetServed, 10250), 0},
		"unlisted":                  {denied("192.0.2.9", flow.TargetServed, 22, 6443), 0},
		"cut management":            {denied("192.0.2.9", flow.TargetConnection, 22, 6443), 1},
		"lost records":              {[]flow.Record{{Node: "n", Firewall: flow.TargetServed, Lost: 1}}, 1},
	} {
		d := newFirewallDenials(oneNodeCheck(firewalltest.NodeFirewall(t, "a", "ingress: [{ports: [{port: 80, endPort: 81}]}]")))
		for _, r := range append(tt.records, scan...) {
			d.add(r)
		}
		if got, _ := d.result(); len(got) != tt.want {
			t.Errorf("%s: got the problems %q, want %d", name, got, tt.want)
		}
	}
}

func TestAccessIsTestedOnlyWhileTheRestrictionIsInForce(t *testing.T) {
	objects := []nodefirewall.NodeFirewall{firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", "management: {from: [10.0.0.0/8]}"))}
	if err := oneNodeCheck(firewalltest.NodeFirewall(t, "other", "management: {from: [10.0.0.0/8]}", "management-confirmed=stale")).findUnconfirmed(objects); err == nil {
		t.Error("got no error beside an object that keeps the ports open, want one")
	}
	a := oneNodeCheck()
	if err := a.findUnconfirmed(objects); err != nil || len(a.unconfirmedFirewalls) != 1 {
		t.Fatalf("got %v and %d lists to test, want the one whose digest is only in the manifest", err, len(a.unconfirmedFirewalls))
	}
	version := nodefirewall.Version(objects)
	for status, want := range map[*agentapi.NodeFirewall]int{
		nil: 1, {Version: "old", Management: agentapi.ManagementRestricted}: 1, {Version: version, Management: agentapi.ManagementPending}: 1,
		{Version: version, Management: agentapi.ManagementRestricted}: 0,
	} {
		if got := a.nodesWithoutRules(objects, []cluster.NodeStatus{{Object: &corev1.Node{}, Report: &agentapi.Report{NodeFirewall: status}}}); len(got) != want {
			t.Errorf("%+v: got %d nodes without the rules, want %d", status, len(got), want)
		}
	}
	known := agentapi.HostExposure{ManagementClients: kithtest.AddrPorts("10.0.0.1:1")}
	for client, want := range map[string]bool{"10.0.0.1:1": false, "10.0.0.1:2": true} {
		if got := len(newConnections(known, agentapi.HostExposure{ManagementConnections: []agentapi.ManagementConnection{{Client: netip.MustParseAddrPort(client)}}})) > 0; got != want {
			t.Errorf("%s: got evidence %t, want %t", client, got, want)
		}
	}
}

func TestTrialIsRefusedWhileAnotherObjectIsTemporary(t *testing.T) {
	objects := []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "ci", "management: {from: [10.0.0.0/8]}")}
	for _, tt := range []struct {
		name, until string
		wantError   bool
	}{{"admins", "2200", true}, {"admins", "2000", false}, {"ci", "2200", false}, {"ci-trial", "2200", false}} {
		other := firewalltest.NodeFirewall(t, tt.name, "", "enforce-until="+tt.until+"-01-01T00:00:00Z")
		if err := oneNodeCheck(other).checkNothingExpires(objects); (err != nil) != tt.wantError {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

func TestLockOutNamesTheAddressesThatTheNodesSaw(t *testing.T) {
	a := oneNodeCheck()
	if got := a.earlierClients(); got != "" {
		t.Errorf("without clients: got %q, want nothing", got)
	}
	for _, client := range []string{"198.51.100.7:40000", "198.51.100.7:40001"} {
		a.exposures = append(a.exposures, agentapi.HostExposure{ManagementClients: []netip.AddrPort{netip.MustParseAddrPort(client)}})
	}
	if got, want := a.earlierClients(), " (before the trial, the nodes saw 198.51.100.7)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestClientOfTheReplacedListDoesNotConfirmTheNewOne(t *testing.T) {
	old := firewalltest.NodeFirewall(t, "a", "management: {from: [10.1.0.0/16]}")
	edited := firewalltest.NodeFirewall(t, "a", "management: {from: [10.2.0.0/16]}",
		"management-confirmed="+old.Management.Digest, "management-confirmed-list="+old.ListAnnotation())
	policies, err := firewallPolicies([]manifest.NodeFirewall{{NodeFirewall: edited}})
	if err != nil {
		t.Fatal(err)
	}
	for client, want := range map[string]bool{"10.1.0.1": false, "10.2.0.1": true} {
		if got := policies[0].firewall.Management.Admits(netip.MustParseAddr(client)); got != want {
			t.Errorf("%s: got listed %t, want %t", client, got, want)
		}
	}
}
