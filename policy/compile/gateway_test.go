package compile

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

// gatewayFor returns a dual-stack EgressGateway for the pods with the label app, in namespaces of team a.
func gatewayFor(app, node string, destinations ...string) egress.EgressGateway {
	o := egress.Parse(egress.Spec{
		Subject: egress.Subject{Pods: &egress.PodSubject{
			NamespaceSelector: metav1.LabelSelector{MatchLabels: map[string]string{"team": "a"}}, PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{"app": app}},
		}},
		Destinations: destinations, Nodes: []string{node}, Addresses: []string{"192.0.2.10", "2001:db8::10"},
	})
	o.Name = app
	return o
}

// gatewayRulesOf returns the rules of node one, which has an IPv4 address of the objects.
func gatewayRulesOf(objects ...egress.EgressGateway) egress.Rules {
	objects = egress.Resolve(objects)
	return egress.Rules{
		Node: "one", Objects: objects, LocalIPs: mustAddrs("192.0.2.10"), RoutedPrefixes: egress.RoutedRanges(objects, nil), Mark: 0x4d000000,
		InternalCIDRs: egress.InternalRanges(mustPrefixes("10.244.0.0/16", "fd00::/16", "172.18.0.2/31")),
	}
}

func TestEgressGatewaysMatchGoldenTransaction(t *testing.T) {
	in := coffeeCluster()
	without := Compile(in)
	if text := without.String(); strings.Contains(text, "gateway") {
		t.Errorf("the ruleset without an EgressGateway has rules for one:\n%s", text)
	}
	in.Network.Egress = gatewayRulesOf(gatewayFor("coffeeshop", "one", "198.51.100.0/24", "::/0"), gatewayFor("payment-processor", "two", "203.0.113.0/24"))
	checkGolden(t, "gateways.txt", ruleset.Diff(without, Compile(in)).String())
}

func TestIncrementalGatewayRulesEqualAFreshCompilation(t *testing.T) {
	apps := []string{"coffeeshop", "payment-processor", "tea"}
	for seed := range testscale.Seeds(t, 30) {
		r, in, attachments := rand.New(rand.NewPCG(seed, 0)), coffeeCluster(), coffeeCluster().Attachments
		c := CompilerOf(in)
		for step := range 30 {
			switch i := r.IntN(len(in.Pods)); r.IntN(4) {
			case 0:
				in.Pods[i].Labels = map[string]string{"app": apps[r.IntN(len(apps))]}
				c.PutPod(in.Pods[i])
			case 1:
				in.Namespaces[i%2].Labels = map[string]string{"team": []string{"a", "b"}[r.IntN(2)]}
				c.PutNamespace(in.Namespaces[i%2])
			case 2:
				in.Attachments = attachments[:i]
				c.ReplaceAttachments(in.Attachments)
			default:
				var objects []egress.EgressGateway
				for _, j := range r.Perm(len(apps))[:r.IntN(len(apps)+1)] {
					objects = append(objects, gatewayFor(apps[j], []string{"one", "two"}[r.IntN(2)], []string{"0.0.0.0/0", "::/0", "198.51.100.0/24"}[r.IntN(3)]))
				}
				in.Network.Egress = gatewayRulesOf(objects...)
				c.SetNetwork(in.Network)
			}
			if d := ruleset.Diff(c.Ruleset(), Compile(in)); !d.Empty() {
				t.Fatalf("seed %d, step %d: the incremental ruleset lacks:\n%s", seed, step, d)
			}
		}
	}
}

func TestLabelChangeThatLeavesAnEgressGatewayIsDeferred(t *testing.T) {
	in := coffeeCluster()
	in.Network.Egress = gatewayRulesOf(gatewayFor("payment-processor", "two", "0.0.0.0/0"), gatewayFor("coffeeshop", "two", "0.0.0.0/0"))
	relabel := func(pod int, app string) string {
		p := in.Pods[pod]
		p.Labels = map[string]string{"app": app}
		return fmt.Sprint(CompilerOf(in).PodSyncScope(p))
	}
	const deferred, immediate = "{[] true} true", "{[] false} false"
	for name, tt := range map[string]struct{ got, want string }{
		"a local pod leaves":     {relabel(1, "other"), deferred},
		"a local pod stays":      {relabel(1, "payment-processor"), immediate},
		"a remote pod leaves":    {relabel(0, "other"), immediate},
		"its namespace leaves":   {fmt.Sprint(CompilerOf(in).NamespaceSyncScope(identity.Namespace{Name: "coffee"})), deferred},
		"another namespace edit": {fmt.Sprint(CompilerOf(in).NamespaceSyncScope(identity.Namespace{Name: "tea"})), immediate},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: got %s, want %s", name, tt.got, tt.want)
		}
	}
}
