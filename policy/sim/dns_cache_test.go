package sim

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// withClusterDNS turns the first namespace into kube-system, and every other pod of it into a DNS pod.
func withClusterDNS(c policy.Cluster) policy.Cluster {
	old := c.Namespaces[0].Name
	c.Namespaces[0].Name = policy.DNSNamespace
	for i, p := range c.Pods {
		if p.Namespace != old {
			continue
		}
		if c.Pods[i].Namespace = policy.DNSNamespace; i%2 == 0 {
			c.Pods[i].Labels = map[string]string{policy.DNSLabel: policy.DNSLabelValue, "app": p.Labels["app"]}
		}
	}
	for i, p := range c.Policies {
		if p.Namespace == old {
			c.Policies[i].Namespace = policy.DNSNamespace
		}
	}
	c.DNSAnswers = nil
	return c
}

func TestQueriesToDNSCacheAgreeWithReferenceEvaluator(t *testing.T) {
	decidedAsDNSPod := 0
	for s := range testscale.Seeds(t, 100) {
		c := withClusterDNS(random.Cluster(random.New(s)))
		paths := compileCluster(c)
		for source := range paths.attachmentByIP {
			cache := netip.MustParseAddr(random.NodeLocal)
			if source.Is6() {
				cache = netip.MustParseAddr("fe80::a")
			}
			for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
				f := policy.Flow{Source: source, Destination: cache, Protocol: protocol, Port: policy.DNSPort, Untracked: true}
				got, _, err := paths.SimulateFlow(f)
				if err != nil || got != policy.Decide(c, f).Allowed {
					t.Fatalf("seed %d: %s", s, describeMismatch(c, f))
				}
				if f.Untracked = false; got != policy.Decide(c, f).Allowed {
					decidedAsDNSPod++
				}
			}
		}
	}
	if decidedAsDNSPod == 0 {
		t.Error("no verdict depended on the DNS pods")
	}
}
