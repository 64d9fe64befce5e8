package widening

import (
	"os"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/nodefirewall"
)

func TestOnlyOmissionsCountAsWidening(t *testing.T) {
	decode := func(fields string, spec any) {
		if err := yaml.Unmarshal([]byte("{"+fields+"}"), spec); err != nil {
			t.Fatal(err)
		}
	}
	firewall := func(fields string) nodefirewall.NodeFirewall {
		spec := map[string]any{"nodeSelector": map[string]any{}}
		decode(fields, &spec)
		return nodefirewall.Parse(&unstructured.Unstructured{Object: map[string]any{"spec": spec}})
	}
	gateway := func(fields string) egress.EgressGateway {
		spec := egress.Spec{Destinations: []string{"198.51.100.0/24"}, Nodes: []string{"a"}, Addresses: []string{"192.0.2.1"}}
		decode(fields, &spec)
		return egress.Parse(spec)
	}
	text, err := os.ReadFile("testdata/updates.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
		parts := strings.Split(line, "|")
		got, want := CompareNodeFirewalls(firewall(parts[0]), firewall(parts[1])), strings.TrimSpace(parts[2])
		if strings.HasPrefix(line, "subject") {
			got = CompareGateways(gateway(parts[0]), gateway(parts[1]))
		}
		if len(got) != min(len(want), 1) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}
