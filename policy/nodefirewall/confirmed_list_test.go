package nodefirewall_test

import (
	"reflect"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestRecreatedObjectRestrictsOnlyWithItsConfirmedList(t *testing.T) {
	const (
		saved    = `{"from":["10.1.0.0/16","10.3.0.0/16"],"nodeSelector":"","ports":[2222]}`
		extended = "from: [10.0.0.0/16, 10.1.0.0/16, 10.2.0.0/16, 10.3.0.0/16], ports: [23, 2222]"
		replaced = "from: [10.1.0.0/16, 10.9.0.0/16], ports: [2222]"
	)
	confirmed := firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", "management: {from: [10.1.0.0/16, 10.3.0.0/16], ports: [2222]}"))
	for name, tt := range map[string]struct {
		management, list   string
		restricted, awaits bool
	}{
		"widened":                {"from: [10.0.0.0/8], ports: [2222]", saved, true, false},
		"replaced":               {replaced, saved, true, true},
		"invalid":                {"from: [10.1.0.1/16]", saved, true, true},
		"list of another digest": {replaced, strings.Replace(saved, "10.3.", "10.9.", 1), false, true},
		"malformed list":         {replaced, `{"from":7`, false, true},
		"extended, no list":      {extended, "", true, false},
		"replaced, no list":      {replaced, "", false, true},
		"long, no list":          {"from: [" + strings.Repeat("10.9.0.0/16, ", 1000) + "]", "", false, true},
	} {
		o := firewalltest.NodeFirewall(t, "a", "management: {"+tt.management+"}", "management-confirmed="+confirmed.Management.Digest, "management-confirmed-list="+tt.list)
		if got := !allows(22, o); got != tt.restricted || o.AwaitsConfirmation() != tt.awaits {
			t.Errorf("%s: got restricted %t and awaiting confirmation %t, want %t and %t", name, got, o.AwaitsConfirmation(), tt.restricted, tt.awaits)
		}
		if tt.restricted && !reflect.DeepEqual(o.StatusFields(), confirmed.StatusFields()) {
			t.Errorf("%s: got the status %v, want %v", name, o.StatusFields(), confirmed.StatusFields())
		}
	}
	if o := firewalltest.NodeFirewall(t, "a", "management: {"+extended+"}", "management-confirmed-list="+saved); !allows(22, o) {
		t.Error("got restricted ports without the digest, want them open")
	}
}

func TestUpgradeKeepsPortsOpenThatAreReportedAsUnconfirmed(t *testing.T) {
	confirmed := firewalltest.NodeFirewall(t, "a", "management: {from: [10.1.0.0/16]}")
	for reason, wantOpen := range map[string]bool{"Unconfirmed": true, "Pending": false} {
		u := unstructured.Unstructured{Object: map[string]any{
			"spec":   map[string]any{"nodeSelector": map[string]any{}, "management": map[string]any{"from": []any{"10.1.0.0/16", "10.3.0.0/16"}}},
			"status": map[string]any{"conditions": []any{map[string]any{"type": "ManagementRestricted", "reason": reason}}},
		}}
		u.SetAnnotations(map[string]string{nodefirewall.ConfirmedAnnotation: confirmed.Management.Digest})
		if got := allows(22, nodefirewall.Parse(&u)); got != wantOpen {
			t.Errorf("%s: got open %t, want %t", reason, got, wantOpen)
		}
	}
}
