package nodefirewall_test

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

// editedAfterConfirmation returns an object with the given spec, and with the annotation and status of an older one.
func editedAfterConfirmation(t *testing.T, confirmedSpec, spec string) nodefirewall.NodeFirewall {
	confirmed := firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", confirmedSpec))
	var u unstructured.Unstructured
	if err := yaml.Unmarshal([]byte("{metadata: {name: a}, spec: {"+spec+"}}"), &u.Object); err != nil {
		t.Fatal(err)
	}
	u.SetAnnotations(map[string]string{nodefirewall.ConfirmedAnnotation: confirmed.Management.Digest})
	u.Object["status"] = confirmed.StatusFields()
	return nodefirewall.Parse(&u)
}

func TestEditAdmitsOnlyTheConfirmedAndTheNewList(t *testing.T) {
	const edge = "nodeSelector: {matchLabels: {role: edge}}, "
	clients := map[string]string{"old": "198.51.100.1", "new": "198.51.100.2", "unlisted": "198.51.100.3"}
	for name, tt := range map[string]struct {
		spec, role, admitted string
		awaits               bool
	}{
		"unchanged":           {edge + "management: {from: [198.51.100.1/32]}", "edge", "old", false},
		"added":               {edge + "management: {from: [198.51.100.1/32, 198.51.100.2/32]}", "edge", "old new", false},
		"replaced":            {edge + "management: {from: [198.51.100.2/32]}", "edge", "old new", true},
		"invalid":             {edge + "management: {from: [198.51.100.2/24]}", "edge", "old", true},
		"removed":             {edge, "edge", "old new unlisted", false},
		"more nodes, old one": {"nodeSelector: {}, management: {from: [198.51.100.1/32]}", "edge", "old", true},
		"more nodes, new one": {"nodeSelector: {}, management: {from: [198.51.100.1/32]}", "db", "old new unlisted", true},
	} {
		o := editedAfterConfirmation(t, edge+"management: {from: [198.51.100.1/32]}", tt.spec)
		if o.AwaitsConfirmation() != tt.awaits {
			t.Errorf("%s: got awaiting confirmation %t, want %t", name, !tt.awaits, tt.awaits)
		}
		confirmed := firewalltest.NodeFirewall(t, "a", edge+"management: {from: [198.51.100.1/32]}")
		recreated := firewalltest.NodeFirewall(t, "a", tt.spec, "management-confirmed="+confirmed.Management.Digest, "management-confirmed-list="+confirmed.ListAnnotation())
		if !reflect.DeepEqual(recreated.Management, o.Management) {
			t.Errorf("%s: got the confirmed list %v without the status, want %v", name, recreated.Management.LastConfirmed, o.Management.LastConfirmed)
		}
		f := nodefirewall.Enforced(nodefirewall.Select([]nodefirewall.NodeFirewall{o}, labels.Set{"role": tt.role}), firewalltest.Network(), testTime)
		for client, address := range clients {
			ssh := netip.MustParseAddrPort("192.0.2.1:22")
			if got := f.Decide(nodefirewall.Connection{Client: netip.MustParseAddr(address), Protocol: identity.TCP, Dialed: ssh, Server: ssh}).Allowed; got != strings.Contains(tt.admitted, client) {
				t.Errorf("%s: got %t for the client %q, want only %q admitted", name, got, client, tt.admitted)
			}
		}
	}
}

func TestRuleWithDestinationsLeavesOtherAddressesClosed(t *testing.T) {
	for to, want := range map[string]bool{"192.0.2.100/32": false, "192.0.2.1/32": true} {
		o := firewalltest.NodeFirewall(t, "a", "ingress: [{to: ["+to+"], ports: [{port: 22}]}], management: {from: [10.0.0.0/8]}")
		if got := allows(22, firewalltest.Confirmed(o)); got != want {
			t.Errorf("to %s: got the node's SSH open %t, want %t", to, got, want)
		}
	}
}
