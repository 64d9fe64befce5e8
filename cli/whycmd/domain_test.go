package whycmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/why"
)

// domainObjects extends the example cluster with a pod that may reach only cdn.test.
const domainObjects = `
- apiVersion: v1
  kind: Pod
  metadata: {name: shy, namespace: shop, labels: {app: shy}}
  spec:
    nodeName: node-1
    containers: [{name: c}]
    dnsPolicy: Default
    subdomain: peers
    hostAliases: [{ip: 203.0.113.9, hostnames: [cdn.test]}, {ip: "2001:db8::9", hostnames: [cdn.test]}]
  status: {phase: Running, podIP: 10.244.1.6}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: shy, namespace: shop}
  spec: {podSelector: {matchLabels: {app: shy}}, egress: [{to: [{podSelector: {matchLabels: {kith.network/domain: cdn.test}}}]}]}
- {apiVersion: v1, kind: Service, metadata: {name: ext, namespace: shop}, spec: {type: ExternalName, externalName: cdn.test}}
- {apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system, labels: {k8s-app: kube-dns}}, spec: {clusterIP: 10.96.0.10}}
`

// fakeLookup is an agent whose result depends only on the name.
func fakeLookup(_ context.Context, _ string, l agentapi.Lookup) (agentapi.LookupResult, error) {
	r := agentapi.LookupResult{
		Outcome: agentapi.LookupResolved, Detail: "DETAIL", Server: netip.MustParseAddr("198.51.100.53"),
		Names: []string{l.Name, "cdn.test"}, Addresses: kithtest.Addrs("203.0.113.1", "203.0.113.2"),
	}
	switch l.Name {
	case "www.test", "ext.shop.svc.cluster.local.":
	case "short.name":
		r.Names = []string{"short.name.test"}
	case "untrusted.test":
		r.Untrusted = true
	case "api.shop":
		r.Names, r.Addresses = []string{"api.shop.svc.cluster.local"}, kithtest.Addrs("10.96.0.20")
	case "kube-dns.kube-system":
		r.Names = []string{l.Name + ".shop.svc.cluster.local"}
	case "service.test":
		r.Addresses = kithtest.Addrs("10.96.0.20")
	case "sinkhole.test":
		r.Addresses = kithtest.Addrs("0.0.0.0")
	case "silent.test":
		r.Outcome, r.Addresses = agentapi.LookupUnanswered, nil
	case "large.test":
		r.TCP = true
		r.Outcome, r.Addresses = agentapi.LookupUnanswered, nil
	case "old.test":
		return agentapi.LookupResult{}, errors.New("kith why: unknown flag: --lookup")
	case "forbidden.test", "api.shop.svc":
		return agentapi.LookupResult{}, errors.New("pods/exec is forbidden")
	default:
		r.Outcome, r.Addresses = agentapi.LookupNotFound, nil
	}
	return r, nil
}

func TestDomainIsTracedWithTheSourcesLookup(t *testing.T) {
	server := new(objectServer)
	client := server.client(t)
	var objects []unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(domainObjects), &objects); err != nil {
		t.Fatal(err)
	}
	server.Items = append(server.Items, objects...)
	const allowed, passIP = "egress rule 0 of shop/shy allows it", "pass an IP address"
	for args, want := range map[string][]string{
		"shy www.test:80":            {"shop/shy resolves www.test to 203.0.113.1, 203.0.113.2", "www.test → cdn.test", allowed, "one of 2 paths"},
		"shy svc/ext:80":             {"(ExternalName cdn.test) to 203.0.113.1", allowed},
		"shy short.name:80":          {"✗ egress", "kith.network/domain: short.name.test"},
		"shy cdn.test:80":            {"to 203.0.113.9\n", "hostAliases", "✗ egress", "cidr: 203.0.113.9/32"},
		"shy untrusted.test:80":      {"✗ egress", "add 198.51.100.53 to policy.nameServers"},
		"deploy/web service.test:80": {"shop/api port 80/TCP (http) → shop/api-0", "assumed to be name server 10.96.0.10"},
		"shy sinkhole.test:80":       {"resolves to 0.0.0.0: traffic to it never leaves"},
		"shy silent.test:80":         {"✗ dns", "DETAIL, because the query is blocked: egress rule 0", "kith why shop/shy 198.51.100.53:53/UDP", "port: 53"},
		"node/node-1 none.test:80":   {"✗ dns      node/node-1 cannot resolve none.test"},
		"deploy/web none.test:80":    {"? dns      with the assumed DNS settings"},
		"shy forbidden.test:80":      {"? dns", "pods/exec is forbidden", passIP},
		"203.0.113.7 localhost.:80":  {"? dns", "not a known pod or node", passIP},
		"www.test www.test:80":       {"? dns", passIP},
		"www.test api-0:8080":        {"shop/api-0 resolves www.test", "✗ ingress"},
		"none.test shy:80":           {"? dns", passIP},
		"shop/late www.test:80":      {"✗ from"},
		"nobody www.test:80":         {"pod shop/nobody: not found"},
		"shy large.test:80":          {"198.51.100.53:53/TCP"},

		"deploy/web kube-dns.kube-system:80":       {"to 203.0.113.1", "one of 2 paths"},
		"shy shy.peers.shop.svc.cluster.local:80":  {"to 10.244.1.6", "own entry in /etc/hosts"},
		"deploy/web api.shop:80":                   {"resolves api.shop to 10.96.0.20", "shop/api port 80/TCP"},
		"deploy/web api.shop.svc:80":               {"can resolve api.shop.svc: ", "shop/api port 80/TCP"},
		"deploy/web api.shop.svc.cluster.local:80": {"cannot resolve api.shop.svc.cluster.local"},
	} {
		from, to, _ := strings.Cut(args, " ")
		q, err := Parse(from, to, "shop")
		if err != nil {
			t.Fatal(err)
		}
		r, err := run(t.Context(), newAgentClient(t.Context(), client), q, fakeLookup)
		if err == nil {
			err = r.Suggest(t.Context())
		}
		got := formatResult(r.Result, err) + r.YAML
		for _, text := range want {
			if !strings.Contains(got, text) {
				t.Errorf("%s: want %q, got\n%s", args, text, got)
			}
		}
	}
}

func TestLookupRequestFollowsDNSPolicy(t *testing.T) {
	const cluster = `,"cluster":{"servers":["10.96.0.53"],"search":["shop.svc.corp","svc.corp","corp"],"options":["ndots:5"]}`
	for _, tt := range []struct{ spec, want string }{
		{"dnsPolicy: ClusterFirst", cluster},
		{"dnsPolicy: ClusterFirst, hostNetwork: true", ""},
		{"dnsPolicy: ClusterFirstWithHostNet, hostNetwork: true", cluster},
		{"dnsPolicy: Default", ""},
		{
			`dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.53], searches: [own], options: [{name: ndots, value: "2"}, {name: edns0}]}`,
			`,"pod":{"servers":["192.0.2.53"],"search":["own"],"options":["ndots:2","edns0"]},"onlyPod":true`,
		},
	} {
		var spec corev1.PodSpec
		if err := yaml.Unmarshal([]byte("{"+tt.spec+"}"), &spec); err != nil {
			t.Fatal(err)
		}
		l := why.Lookup{Name: "a.b", Pod: &why.Pod{PodKey: identity.PodKey{Namespace: "shop"}}}
		got, err := json.Marshal(newLookupRequest(l, &spec, kubeletDNS{ClusterDNS: []string{"10.96.0.53"}, ClusterDomain: "corp."}))
		if want := fmt.Sprintf(`{"name":"a.b","sources":null%s}`, tt.want); string(got) != want {
			t.Errorf("%s: got %s (error %v), want %s", tt.spec, got, err, want)
		}
	}
}
