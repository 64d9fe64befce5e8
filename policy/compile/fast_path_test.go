package compile

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// TestPodsWithScheduledOrFQDNPoliciesCannotUseFastPath checks which interfaces fastPathInterfaces lists as eligible for
// the fast path. The last pod is outside the policy's namespace, so it is always eligible.
func TestPodsWithScheduledOrFQDNPoliciesCannotUseFastPath(t *testing.T) {
	in := coffeeCluster()
	var all []string
	for _, a := range in.Attachments {
		all = append(all, a.Interface)
	}
	domain := policy.Rules{{Peers: []policy.Peer{{Domains: []policy.Domain{"api.example"}}}, AllPorts: true}}
	for name, c := range map[string]struct {
		policy policy.Policy
		want   []string
	}{
		"a plain policy":     {policy.Policy{Ingress: &policy.Rules{}, Egress: &policy.Rules{}}, all},
		"a scheduled policy": {policy.Policy{Ingress: &policy.Rules{}, Window: policy.EnforcementWindow{Until: time.Unix(1_800_000_000, 0)}}, all[1:]},
		"an FQDN rule":       {policy.Policy{Egress: &domain}, all[1:]},
	} {
		c.policy.Namespace = "coffee"
		c.policy.Name = "one"
		c.policy.Subject = labels.Everything()
		in.Policies = []policy.Policy{c.policy}
		compiler := CompilerOf(in)
		compiler.Commit()
		if d := cmp.Diff(c.want, compiler.fastPathInterfaces()); d != "" {
			t.Errorf("%s (-want +got):\n%s", name, d)
		}
	}
}

// fastPathInterfaces returns the interfaces of the pods whose connections may use the fast path, sorted.
func (c *Compiler) fastPathInterfaces() []string {
	var all []string
	for name, a := range c.attachments.byInterface {
		if len(a.elements) > 0 && a.canUseFastPath() {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return all
}
