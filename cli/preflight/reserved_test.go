package preflight

import (
	"fmt"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

func TestServiceRangeAmongRelayAddressesIsAnErrorWithSites(t *testing.T) {
	for _, tt := range []struct{ services, site, want string }{
		{"240.0.0.0/16", "edge", ""},
		{"250.0.0.0/16", "", "warning ServiceCIDRReserved"},
		{"250.0.0.0/16", "edge", "error ServiceCIDRReserved"},
	} {
		s, f, got := factsWithoutProblems(), findings{}, ""
		s.addresses.ServiceCIDRs = kithtest.Prefixes(tt.services)
		s.nodes[0].Labels = map[string]string{overlay.SiteLabel: tt.site}
		s.checkRelayRange(f)
		for _, p := range f.sorted() {
			got += fmt.Sprint(p.Severity, " ", p.Code)
		}
		if got != tt.want {
			t.Errorf("Services %s, site %q: got %q, want %q", tt.services, tt.site, got, tt.want)
		}
	}
}

func TestIPVSRulesOutLiveMigrationFromCanalOnly(t *testing.T) {
	for _, tt := range []struct {
		plugin string
		ipvs   bool
		want   string
	}{{canal, true, "OutageRequired"}, {canal, false, "MigrationRequired"}, {Flannel, true, "MigrationRequired"}} {
		s := factsWithoutProblems()
		addFlannel(s)
		s.pluginDaemonSets, s.nodes[1].facts.IPVS = []PluginDaemonSet{{Plugin: tt.plugin}}, tt.ipvs
		if got := s.evaluate().Problems; len(got) != 1 || string(got[0].Code) != tt.want {
			t.Errorf("%s, IPVS %t: got %v, want %s", tt.plugin, tt.ipvs, got, tt.want)
		}
	}
}
