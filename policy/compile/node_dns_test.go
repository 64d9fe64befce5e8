package compile

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func TestRulesForDNSCacheFollowTheDNSPods(t *testing.T) {
	in := tenantWithDomains(1, 0)
	team := labels.SelectorFromSet(labels.Set{"team": "dns"})
	in.Policies[len(in.Policies)-1].Egress = &policy.Rules{{Peers: []policy.Peer{{Namespaces: team, Pods: team}}, AllPorts: true}}
	in.Namespaces = append(in.Namespaces, identity.Namespace{Name: policy.DNSNamespace})
	c := CompilerOf(in)
	c.Commit()
	dns := identity.Pod{
		Namespace: policy.DNSNamespace, Name: "coredns", Addresses: kithtest.Addrs("10.244.2.53"),
		Labels: map[string]string{policy.DNSLabel: policy.DNSLabelValue, "team": "dns"},
	}
	selected := identity.Namespace{Name: policy.DNSNamespace, Labels: map[string]string{"team": "dns"}}
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"new pod", func() { c.PutPod(dns); in.Pods = append(in.Pods, dns) }},
		{"namespace label", func() { c.PutNamespace(selected); in.Namespaces[len(in.Namespaces)-1] = selected }},
		{"deleted pod", func() { c.DeletePod(dns.Key()); in.Pods = in.Pods[:len(in.Pods)-1] }},
	} {
		step.change()
		if diff := cmp.Diff(Compile(in).String(), c.Ruleset().String()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", step.name, diff)
		}
	}
}
