package compile

import (
	"net/netip"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func TestRevocationsListOnlyThePodsWhoseAccessChanged(t *testing.T) {
	addresses := map[string][]netip.Addr{"db": kithtest.Addrs("10.244.1.5"), "cache": kithtest.Addrs("10.244.1.6"), "web": kithtest.Addrs("10.244.2.5")}
	pod := func(name, app string, ports ...identity.NamedPort) identity.Pod {
		return identity.Pod{Namespace: "shop", Name: name, Labels: map[string]string{"app": app}, Ports: ports, Addresses: addresses[name]}
	}
	app := func(name string) labels.Selector { return labels.SelectorFromSet(labels.Set{"app": name}) }
	admit := func(subject, peer string) policy.Policy {
		rule := policy.Rule{Peers: []policy.Peer{{OwnNamespace: true, Pods: app(peer)}}, AllPorts: true}
		return policy.Policy{Namespace: "shop", Name: subject, Subject: app(subject), Ingress: &policy.Rules{rule}}
	}
	for _, tt := range []struct {
		name   string
		change inputEvent
		want   string
	}{
		{"unread label", func(c *Compiler) { p := pod("web", "web"); p.Labels["version"] = "2"; c.PutPod(p) }, ""},
		{"label of a peer", func(c *Compiler) { c.PutPod(pod("web", "other")) }, "web"},
		{"named port", func(c *Compiler) { c.PutPod(pod("web", "web", identity.NamedPort{Name: "http", Number: 80})) }, "web"},
		{"label of a subject", func(c *Compiler) { c.PutPod(pod("db", "cache")) }, "db"},
		{"policy", func(c *Compiler) { c.PutPolicy(admit("db", "other")) }, "db"},
		{"label of a subject whose policy is deleted", func(c *Compiler) { c.PutPod(pod("db", "other")); c.DeletePolicy(admit("db", "").Key()) }, "db"},
	} {
		in := Input{
			Namespaces: []identity.Namespace{{Name: "shop"}}, Pods: []identity.Pod{pod("db", "db"), pod("cache", "cache"), pod("web", "web")},
			Policies: []policy.Policy{admit("db", "web"), admit("cache", "nobody")},
		}
		for _, p := range in.Pods[:2] {
			in.Attachments = append(in.Attachments, Attachment{Pod: p.Key(), Interface: "kith-" + p.Name, Addresses: p.Addresses})
		}
		c := CompilerOf(in)
		c.Commit()
		tt.change(c)
		c.Commit()
		if got := c.Revocations(); !got.OnlyAffected || !slices.Equal(got.AffectedIPs, addresses[tt.want]) {
			t.Errorf("%s: got Limited %t and the IPs %v, want true and %v", tt.name, got.OnlyAffected, got.AffectedIPs, addresses[tt.want])
		}
	}
}
