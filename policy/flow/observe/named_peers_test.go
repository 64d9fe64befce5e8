package observe

import (
	"net/netip"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func TestRecordsMarkAPIServerAndNameTheDomainRule(t *testing.T) {
	const pod, external = "10.244.1.2:9443", "203.0.113.7:443"
	rules := &policy.Rules{{Peers: []policy.Peer{{APIServer: true}, {Domains: []policy.Domain{"*.example.org"}}}, AllPorts: true}}
	enforced := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods:       []identity.Pod{{Namespace: "shop", Name: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.2")}}},
		Nodes:      []policy.Node{{Name: "control", Addresses: []netip.Addr{netip.MustParseAddr("172.18.0.2")}, MeshIPs: []netip.Addr{netip.MustParseAddr("10.244.0.1")}}},
		APIServer:  []netip.AddrPort{netip.MustParseAddrPort("172.18.0.2:6443")},
		Policies:   []policy.Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: rules, Egress: rules}},
	}
	audited := enforced
	audited.Policies, audited.Audited = nil, enforced.Policies
	for _, tt := range []struct {
		name           string
		part           policy.Cluster
		from, to       string
		domain         string
		verdict        flow.Verdict
		policy         string
		marked, audits bool
	}{
		{"to the API server", enforced, pod, "172.18.0.2:6443", "", flow.Allowed, "shop/p", true, false},
		{"to its kubelet", enforced, pod, "172.18.0.2:10250", "", flow.Denied, "", false, false},
		{"from its node", enforced, "10.244.0.1:40000", pod, "", flow.Allowed, "shop/p", true, false},
		{"to a domain", enforced, pod, external, "a.example.org", flow.Allowed, "shop/p", false, false},
		{"to a domain that the kernel has not learned", enforced, pod, external, "a.example.org", flow.Denied, "", false, false},
		{"audited domain", audited, pod, external, "a.example.org", flow.Allowed, "", false, false},
		{"audited domain after its answer expired", audited, pod, external, "expired.example.org", flow.Allowed, "", false, true},
		{"audited other domain", audited, pod, external, "example.com", flow.Allowed, "", false, true},
		{"audited API server", audited, pod, "172.18.0.2:6443", "", flow.Allowed, "", true, false},
	} {
		event := flow.KernelEvent{Direction: flow.Egress, Connection: flow.Connection{Protocol: 6, Source: netip.MustParseAddrPort(tt.from), Destination: netip.MustParseAddrPort(tt.to)}}
		if tt.to == pod {
			event.Direction = flow.Ingress
		}
		builder := newRecordBuilder(Options{Node: "worker", NamesOf: func(_, _ netip.Addr, _ time.Time) flow.Endpoint { return flow.Endpoint{Domain: tt.domain} }})
		builder.answerExpired = func(_ netip.Addr, name string, _ netip.Addr, _ time.Time) bool { return name == "expired.example.org" }
		r := builder.build(tt.verdict, event, tt.part)
		if r.Decision == nil || r.Policy != tt.policy || (r.Source.APIServer || r.Destination.APIServer) != tt.marked || (r.Audit != nil) != tt.audits {
			t.Errorf("%s: got %+v with the reason %+v", tt.name, r, r.Decision)
		}
	}
}
