package agent

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	policykube "github.com/kithnet/kith/policy/kube"
)

// TestOversizedPolicyRuleFailsClosed checks that a rule that exceeds policy.maxElements is left out of the ruleset and
// reported as a problem.
func TestOversizedPolicyRuleFailsClosed(t *testing.T) {
	if got := config.Default().Policy.MaxElements; got != policy.MaxElements {
		t.Errorf("got the default policy.maxElements %d, want %d as in `kith policy`", got, policy.MaxElements)
	}
	a := newTestAgent()
	a.cfg.Policy.MaxElements = 2000
	a.startEnforcer(t, &fakeTable{})
	var ports []policy.Port
	for n := range 2001 {
		ports = append(ports, policy.Port{Protocol: identity.TCP, First: uint16(2*n + 1), Last: uint16(2*n + 1)})
	}
	p := policy.Policy{Namespace: "shop", Name: "large", Subject: labels.Everything(), Ingress: &policy.Rules{{AllPeers: true, Ports: ports}}}
	a.policy.onPolicyChanges([]policykube.Change{{Name: p.Key(), Put: &p}})
	problems := a.policy.problems.Problems()
	if len(problems) != 1 || !strings.Contains(problems[0].Detail, "shop/large: spec.ingress[0]") {
		t.Errorf("got problems %v, want one about shop/large", problems)
	}
	a.withCompiler(func(c *compile.Compiler) {
		putIsolatedPod(c)
		for name, s := range c.Ruleset().Sets {
			if strings.HasPrefix(name, "ports_") {
				t.Errorf("got a set of %d ports, want the oversized rule to be left out", len(s.Elements))
			}
		}
	})
}
