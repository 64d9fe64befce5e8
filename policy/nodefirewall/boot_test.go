package nodefirewall_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestBootScriptHasOnlyPermanentObjects(t *testing.T) {
	script := func(annotations string) string {
		o := firewalltest.NodeFirewall(t, "web", "ingress: [{ports: [{port: 80}]}]", strings.Fields(annotations)...)
		return nodefirewall.BootScript(nodefirewall.Input{Firewalls: []nodefirewall.NodeFirewall{o}, Now: time.Date(2050, 1, 1, 0, 0, 0, 0, time.UTC)}, time.Hour)
	}
	permanent := script("")
	if !strings.Contains(permanent, "web rule 0") {
		t.Fatalf("got %q, want the object's rule", permanent)
	}
	for annotations, want := range map[string]string{
		"mode=audit":                                 "",
		"enforce-from=2000-01-01T00:00:00Z":          permanent,
		"enforce-from=2100-01-01T00:00:00Z":          "",
		"enforce-until=2100-01-01T00:00:00Z":         "",
		"trial=x enforce-until=2100-01-01T00:00:00Z": "",
		"trial=x enforce-from=2100-01-01T00:00:00Z":  permanent,
	} {
		if got := script(annotations); got != want {
			t.Errorf("%s: got %q, want %q", annotations, got, want)
		}
	}
}
