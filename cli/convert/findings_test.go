package convert

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// peerOptions returns options with which the output uses the reserved selector keys.
func peerOptions(wider ...Widening) Options {
	ingress, _ := ParsePods("kube-system/app=web")
	return Options{Pods: kithtest.Prefixes("10.244.0.0/16"), Nodes: kithtest.Prefixes("192.0.2.0/24"), IngressPods: []policy.Peer{ingress}, AllowWider: wider}
}

// conversionCase lists the status, some text in the explanation, and verdicts that a conversion must have.
type conversionCase struct {
	policies                  string
	status                    Status
	explains, allowed, denied string
}

func (tt conversionCase) check(t *testing.T, o Options) {
	t.Helper()
	r, c := convertAndApply(t, tt.policies, o)
	var explanation strings.Builder
	r.PrintReports(&explanation)
	context := fmt.Sprintf("%s\n%s%s", tt.policies, &explanation, r.Manifests)
	if r.Status != tt.status || !strings.Contains(explanation.String(), tt.explains) {
		t.Errorf("got %s, want %s and %q\n%s", r.Status, tt.status, tt.explains, context)
	}
	checkVerdicts(t, c, tt.allowed, tt.denied, context)
}

func lines(all ...string) string { return strings.Join(all, "\n") }

func TestCiliumFindingsMatchVerdicts(t *testing.T) {
	const web, db = ciliumWebPolicyPrefix, ciliumDBPolicyPrefix
	const otherNamespaces = "[{matchExpressions: [{key: io.kubernetes.pod.namespace, operator: NotIn, values: [default]}]}]"
	const dnsRule = "toPorts: [{ports: [{port: '53'}], rules: {dns: [{matchPattern: '*'}]}}]"
	group := object("CiliumCIDRGroup", "name: lan, labels: {zone: lan}", "externalCIDRs: [10.1.0.0/16]")
	service := object("Service", "name: db, namespace: default, labels: {tier: data}", "selector: {app: db}")
	for _, tt := range []conversionCase{
		{web + "egress: [{toEntities: [all]}], egressDeny: [{toCIDR: [192.0.2.2/32]}]", Narrower, "toCIDR[0]: 192.0.2.2/32 is inside --node-cidr", "web>net", "web>node"},
		{web + "egress: [{toCIDR: [192.0.2.2/32]}]", Narrower, "toCIDR[0]: 192.0.2.2/32 is inside --node-cidr", "", "web>node"},
		{web + "egress: [{toCIDR: [10.244.0.0/24]}]", Exact, "toCIDR[0]: warning: 10.244.0.0/24 is inside --pod-cidr", "", "web>db"},
		{web + "egress: [{toEntities: [world]}]", Exact, "have no IPv6 range", "web>net", "web>node"},
		{web + noDefaultDeny + "egressDeny: [{toEndpoints: " + otherNamespaces + "}]", Narrower, "toEndpoints[0]: has only negative terms", "web>db", "web>ops web>net web>node"},
		{web + "egress: [{toEndpoints: " + otherNamespaces + "}]", Narrower, "toEndpoints[0]: has only negative terms", "web>ops", "web>db web>net"},
		{db + "ingress: [{fromEntities: [world]}]", Narrower, "externalTrafficPolicy: Local", "net>db", "node>db"},
		{db + "ingress: [{fromEntities: [world]}, {fromEntities: [remote-node]}]", Exact, "", "net>db node>db", "web>db"},
		{lines("ccnp endpointSelector: {}, egress: [{}]", web+noDefaultDeny+"egress: [{toEntities: [host]}]"), Narrower, "--allow-wider=all-nodes", "", "web>own web>node db>own"},
		{lines(db+"ingress: [{}]", "cnp endpointSelector: {}, "+noDefaultDeny+"ingress: [{fromEndpoints: [{matchLabels: {app: web}}]}]"), Exact,
			"warning: the ingress allow rules apply only to the pods that the input isolates", "web>db db>job", "job>db"},
		{web + "egress: [{toFQDNs: [{matchName: a.b.example.org}, {matchName: nas}]}]", Narrower, `2: spec.egress[0].toFQDNs[1].matchName: "nas"`, "web>net", "web>lan"},
		{web + "egress: [{toFQDNs: [{matchName: A.b.example.org.}, {matchName: 'id.${DOMAIN}'}]}]", Narrower, "${DOMAIN} was not substituted", "web>net", "web>lan"},
		{web + "egress: [{toFQDNs: [{matchName: " + strings.Repeat("a", 60) + ".example.org}]}]", Narrower, "only with --admin-accept", "", "web>net web>db"},
		{web + "egress: [{toFQDNs: [{matchPattern: '**.example.org'}], toPorts: [{ports: [{port: '80'}]}]}]", Exact, "", "web>net", "web>net:81 web>lan"},
		{web + "egress: [{toCIDR: ['${NAS}/32', 10.1.0.1]}, {toCIDRSet: [{cidr: 0.0.0.0/0, except: ['${LAN}']}]}]", Narrower, "${LAN} was not substituted", "web>lan", "web>net"},
		{db + "log: {value: audit}, ingress: [{fromEndpoints: [{}]}]", Exact, "spec.log: warning", "web>db", "ops>db"},
		{db + "ingress: [{fromCIDR: [10.1.0.0/16]}]", Exact, "fromCIDR[0]: warning: NodePort and LoadBalancer clients match only", "lan>db", "net>db"},
		{web + "egress: [{toCIDR: [10.1.0.1/32], " + dnsRule + "}]", Exact, "rules.dns: warning: add this rule's DNS servers to policy.nameServers", "web>lan:53", ""},
		{web + "egress: [{toEndpoints: [{matchLabels: {app: db}}], " + dnsRule + "}]", Exact, "policy.nameServers", "web>db:53", ""},
		{"cnp endpointSelector: {matchLabels: {app: null}}, ingress: [{}]", NotConvertible, "matchLabels.app: has no value", "", ""},
		{db + "ingress: [{fromEndpoints: [{matchLabels: {app: null}}]}]", Narrower, "matchLabels.app: has no value", "", "web>db job>db"},
		{lines("ccnp endpointSelector: {matchLabels: {'reserved:health': ''}}, ingress: [{}]", db+"ingress: [{}]"), Exact, "warning: selects no pod", "db>web", "web>db"},
		{lines(db+"ingress: [{}]", "k8s egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}]}]"), NotConvertible, "allows those in 192.0.2.0/24,", "", ""},
		{lines(db+"ingress: [{}]", "k8s egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 192.0.2.0/24]}}]}]"), Exact, "", "web>net", "web>node"},
		{web + "egress: [{toEntities: [kube-apiserver]}]", Exact, "only the API server's port", "web>api:6443", "web>api:22 web>node:6443"},
		{web + "egress: [{toEntities: [kube-apiserver], toPorts: [{ports: [{port: '6443'}, {port: '2379'}]}]}]", Narrower, "other ports", "web>api:6443", "web>api:2379"},
		{web + "egress: [{toServices: [{k8sService: {serviceName: kubernetes, namespace: default}}]}]", Exact, "", "web>api:6443", "web>db"},
		{db + "ingress: [{fromEntities: [kube-apiserver]}]", Exact, "", "api>db", "node>db"},
		{"ccnp endpointSelector: {}, egress: [{toEntities: [kube-apiserver]}]", Narrower, "add the cluster's Namespace objects", "", "web>api:6443"},
		{lines("ccnp endpointSelector: {}, egress: [{toEntities: [kube-apiserver]}]", object("Namespace", "name: default", "")), Exact, "convert again", "web>api:6443", "web>db ops>db"},
		{web + "egress: [{toEndpoints: [{matchLabels: {kith.network/peer: api-server}}]}]", Narrower, "does not treat", "", "web>api:6443"},
		{db + "ingress: [{fromEntities: [ingress, health]}]", Exact, "", "ops>db", "web>db net>db"},
		{db + "ingress: [{fromEndpoints: [{matchLabels: {'reserved:ingress': ''}}]}]", Exact, "", "ops>db", "web>db"},
		{lines(web+"egress: [{toCIDRSet: [{cidrGroupRef: lan}]}]", group), Exact, "", "web>lan", "web>net"},
		{lines(web+"egress: [{toEntities: [all]}], egressDeny: [{toCIDRSet: [{cidrGroupSelector: {matchLabels: {zone: lan}}}]}]", group), Exact, "", "web>net", "web>lan"},
		{lines(web+"egress: [{toCIDRSet: [{cidrGroupSelector: {matchLabels: {zone: wan}}}]}]", group), Narrower, "no such CiliumCIDRGroup", "", "web>lan"},
		{lines(web+"egress: [{toServices: [{k8sServiceSelector: {selector: {matchLabels: {tier: data}}}}]}]", service), Exact, "", "web>db", "web>job"},
		{lines(web+"egress: [{toServices: [{k8sService: {serviceName: db}}]}]", object("Service", "name: db, namespace: default", "")), Narrower, "no pod selector", "", "web>db"},
	} {
		tt.check(t, peerOptions())
	}
}

func TestInvalidDomainIsOmittedFromAdminAcceptRule(t *testing.T) {
	policies := ciliumWebPolicyPrefix + "egress: [{toFQDNs: [{matchName: a.b.example.org}, {matchName: nas}]}]"
	conversionCase{policies, Narrower, "standard input:2: spec.egress[0].toFQDNs[1].matchName", "web>net", "web>lan"}.check(t, testOptions())
}

func TestDomainsBeyondNamespaceLimitAreOmitted(t *testing.T) {
	policyWith := func(names int, last string) string {
		var list string
		for i := range names - 1 {
			list += fmt.Sprintf("{matchName: host%d.example.com}, ", i)
		}
		return ciliumWebPolicyPrefix + "egress: [{toFQDNs: [" + list + "{matchName: " + last + "}]}]"
	}
	first := policyWith(policy.MaxNamespaceDomains-1, "example.com")
	conversionCase{lines(first, policyWith(1, "a.b.example.org")), Exact, "", "web>net", ""}.check(t, peerOptions())
	conversionCase{lines(first, policyWith(2, "a.b.example.org")), Narrower, "exceeds the limit", "", "web>net"}.check(t, peerOptions())
}

func TestCalicoFindingsMatchVerdicts(t *testing.T) {
	const web, db = calicoWebPolicyPrefix, calicoDBPolicyPrefix
	set := object("NetworkSet", "name: lan, namespace: default, labels: {zone: lan}", "nets: [10.1.0.0/16]")
	global := object("GlobalNetworkSet", "name: net, labels: {zone: lan}", "nets: [203.0.113.0/24]")
	service := object("Service", "name: db, namespace: default", "selector: {app: db}, ports: [{port: 80, targetPort: sql}, {port: 53, protocol: UDP}]")
	tied := func(name, rule string) string {
		return object("NetworkPolicy", "namespace: default, name: "+name, "order: 5, egress: ["+rule+"]")
	}
	const allow, denyLAN = "{action: Allow}", "{action: Deny, destination: {nets: [10.1.0.0/16]}}"
	const denyZone = "order: 5, egress: [{action: Deny, destination: {selector: zone == 'lan'}}, {action: Allow}]"
	for _, tt := range []conversionCase{
		{lines(web+denyZone, set, global), Exact, "", "web>net web>db", "web>lan"},
		{lines("gnp "+denyZone, set, global), Exact, "", "web>db", "web>lan web>net"},
		{lines(web+"egress: [{action: Allow, destination: {namespaceSelector: global(), selector: has(zone)}}]", set, global), Exact, "", "web>net", "web>lan web>db"},
		{lines(web+"egress: [{action: Allow, destination: {namespaceSelector: all()}}]", set, global), Exact, "", "web>lan web>ops", "web>net"},
		{lines(web+"egress: [{action: Allow, destination: {namespaceSelector: has(team)}}]", set), Narrower, "depending on the labels of its namespace", "", "web>lan"},
		{lines(web+denyZone, strings.Replace(set, "10.1.0.0/16", "'${LAN}'", 1)), NotConvertible, "which cannot be read", "", ""},
		{lines(web+denyZone, strings.Replace(set, "namespace: default, ", "", 1)), NotConvertible, "namespace that is not specified", "", ""},
		{lines(web+denyZone, strings.Replace(set, "zone: lan", "zone: 'lan '", 1)), NotConvertible, "labels.zone: is not a valid label", "", ""},
		{lines(web+denyZone, strings.Replace(set, "zone: lan", "zone: LAN", 1)), Exact, "selected by no rule: NetworkSet default/lan", "web>lan", ""},
		{"gnp selector: '!has(projectcalico.org/namespace)', ingress: [{action: Deny}]", NotConvertible, "write a NodeFirewall", "", ""},
		{"gnp selector: has(app) || !has(projectcalico.org/namespace), egress: [{action: Deny}]", NotConvertible, "write a NodeFirewall", "", ""},
		{"np selector: '!all()', ingress: [{action: Deny}]", Exact, "warning: selects no pod", "web>db", ""},
		{web + "order: .nan", NotConvertible, "must be a number", "", ""},
		{lines(tied("out", allow), tied("out-except", denyLAN)), NotConvertible, "has the same order", "", ""},
		{lines(tied("b", allow), tied("a", denyLAN)), Exact, "", "web>net", "web>lan"},
		{lines(tied("a", allow), tied("b", denyLAN)), Exact, "", "web>net web>lan", ""},
		{web + "egress: [{action: Allow, destination: {selector: all()}}, {action: Deny, destination: {nets: [192.0.2.0/24]}}]", Exact, "", "web>db", "web>own web>node"},
		{web + "egress: [{action: Deny, protocol: TCP, destination: {ports: [22]}}]", Exact, "", "", "web>own:22"},
		{web + "egress: [{action: Deny}]", Exact, "", "", "web>node web>own"},
		{lines("staged ingress: [{action: Deny}]", db), Exact, "kind: warning: a staged policy", "db>web", "web>db"},
		{web + "egress: [{action: Allow, destination: {services: {name: kubernetes, namespace: default}}}]", Exact, "", "web>api:6443", "web>api:22 web>db"},
		{db + "ingress: [{action: Allow, protocol: TCP, source: {services: {name: kubernetes, namespace: default}}, destination: {ports: [80]}}]", Exact, "", "api>db", "api>db:81 node>db"},
		{lines(web+"egress: [{action: Allow, destination: {services: {name: db}}}]", service), Exact, "", "web>db:5432 web>db:53/UDP", "web>db web>db:53 web>job:53/UDP"},
		{lines(web+"ingress: [{action: Allow, source: {services: {name: db}}}]", service), Exact, "", "db>web", "job>web"},
		{web + "egress: [{action: Allow, destination: {services: {name: db}}}]", Narrower, "no such Service", "", "web>db"},
		{web + "egress: [{action: Allow, ipVersion: 6}]", Exact, "", "web6>net6", "web>net"},
		{"np ingress: [{action: Allow, destination: {selector: app == 'db'}}]", Exact, "", "net>db", "net>web"},
	} {
		tt.check(t, peerOptions())
	}
}

// TestWiderConversionsNeedTheirFlag converts each case twice: once with every Widening but its own permitted, and once
// with only its own.
func TestWiderConversionsNeedTheirFlag(t *testing.T) {
	const web, db = ciliumWebPolicyPrefix, ciliumDBPolicyPrefix
	const clusterDeny = "ccnp endpointSelector: {}, ingress: [{fromEndpoints: [{matchLabels: {app: web}}]}]"
	for _, tt := range []struct {
		kind            Widening
		policies        string
		without         Status
		widened, denied string
	}{
		{Wildcards, web + "egress: [{toFQDNs: [{matchPattern: '*.example.org'}]}]", Narrower, "web>net", "web>lan"},
		{Wildcards, web + "egress: [{toFQDNs: [{matchPattern: 'cdn*.eu-*.example.org'}]}]", Narrower, "web>net", "web>lan"},
		{Wildcards, web + "egress: [{toFQDNs: [{matchPattern: '*'}]}]", Narrower, "web>net web>lan", "web>db web>node"},
		{DNSNames, web + "egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: '53'}], rules: {dns: [{matchName: example.org}]}}]}]", Narrower, "web>db:53/UDP", "web>db"},
		{Layer7, db + "ingress: [{toPorts: [{ports: [{port: '80'}], rules: {http: [{method: GET}]}}]}]", Narrower, "web>db", "web>db:81"},
		{Layer7, calicoDBPolicyPrefix + "ingress: [{action: Allow, protocol: TCP, http: {methods: [GET]}}]", Narrower, "web>db", "web>db:80/UDP"},
		{ForwardedClients, db + "ingress: [{fromCIDR: [0.0.0.0/0]}]", Narrower, "node>db", "web>db"},
		{APIServerPort, web + "egress: [{toEntities: [kube-apiserver], toPorts: [{ports: [{port: '443'}]}]}]", Narrower, "web>api:6443", "web>api:22"},
		{IPBlocks, lines(db+"ingress: [{}]", "k8s ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]"), NotConvertible, "web>db lan>db", "net>db"},
		{ExternalIngress, clusterDeny, NotConvertible, "net>db web>db", "job>db"},
		{ExternalIngress, lines(clusterDeny, object("Namespace", "name: default", "")), NotConvertible, "net>ops web>db", "job>db net>db job>ops"},
		{ExternalIngress, lines("ccnp endpointSelector: {matchLabels: {app: db}}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: sql}]}]}]",
			"ccnp endpointSelector: {matchLabels: {app: db}}, ingress: [{fromCIDR: [10.1.0.0/16]}]", object("Namespace", "name: default", "")), NotConvertible, "lan>db web>db:5432", "net>db"},
		{ExternalIngress, lines(calicoDBPolicyPrefix+"order: 1, ingress: [{action: Deny}]", "k8s ingress: [{}]"), NotConvertible, "net>db", "web>db"},
	} {
		conversionCase{tt.policies, Wider, "wider: ", tt.widened, tt.denied}.check(t, peerOptions(tt.kind))
		var others []Widening
		for _, kind := range widenings() {
			if kind != tt.kind {
				others = append(others, kind)
			}
		}
		refused := conversionCase{policies: tt.policies, status: tt.without, explains: "--allow-wider=" + string(tt.kind)}
		if tt.without == Narrower {
			refused.denied = tt.widened
		}
		refused.check(t, peerOptions(others...))
	}
}

func TestPolicyWithoutNamespaceWorksInAnyNamespace(t *testing.T) {
	for _, text := range []string{
		object("CiliumNetworkPolicy", "name: p", "endpointSelector: {}, egress: [{toEndpoints: [{}]}]"),
		object("NetworkPolicy", "name: p", "egress: [{action: Allow, destination: {selector: all()}}]"),
	} {
		r, err := Convert(stdinSource(text), Options{})
		if err != nil || r.Status != Exact || !strings.Contains(fmt.Sprint(r.Notes), "assigned to namespace default") {
			t.Fatalf("%s: got %v, %v, %v; want exact with a note", text, err, r.Status, r.Notes)
		}
		moved := strings.Replace(string(r.Manifests), " namespace: default\n", " namespace: kube-system\n", 1) +
			"---\n{apiVersion: v1, kind: Pod, metadata: {name: dns, namespace: kube-system}, status: {podIP: 10.1.0.1}}\n"
		checkVerdicts(t, clusterWith(t, moved), "ops>lan", "ops>db", moved)
	}
}

func TestGivenNamespaceIsUsedInClusterPolicy(t *testing.T) {
	source := stdinSource(object("CiliumNetworkPolicy", "name: p", "endpointSelector: {}, "+noDefaultDeny+"egressDeny: [{toEntities: [all]}]"))
	source.Namespace = "kube-system"
	r, err := Convert(source, Options{})
	if err != nil || r.Status != Exact {
		t.Fatalf("got %v, %v; want exact", err, r.Reports)
	}
	checkVerdicts(t, clusterWith(t, string(r.Manifests)), "web>net", "ops>net", string(r.Manifests))
}

func TestTopLevelListIsRead(t *testing.T) {
	dir := t.TempDir()
	list := "- " + object("NetworkPolicy", "name: a, namespace: default", "order: 1, egress: [{action: Deny, destination: {nets: [10.1.0.0/16]}}]") +
		"\n- " + object("NetworkPolicy", "name: b, namespace: default", "egress: [{action: Allow}]")
	file := filepath.Join(dir, "list.yaml")
	if err := os.WriteFile(file, []byte(list), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir, file} {
		r, err := Convert(manifest.Source{Paths: []string{path}}, Options{})
		if err != nil || r.Status != Exact {
			t.Fatalf("%s: got %v, %v; want exact", path, err, r.Reports)
		}
		checkVerdicts(t, clusterWith(t, string(r.Manifests)), "web>net", "web>lan", string(r.Manifests))
	}
	if err := os.WriteFile(filepath.Join(dir, "no-kind.yaml"), []byte("{apiVersion: cilium.io/v2, spec: {egressDeny: []}}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r, err := Convert(manifest.Source{Paths: []string{dir}}, Options{}); err == nil && !strings.Contains(fmt.Sprint(r.Notes), "no-kind.yaml") {
		t.Errorf("a Cilium object without a kind was skipped silently: %v", r.Notes)
	}
}

func TestObjectMayBeDefinedOnlyOnce(t *testing.T) {
	define := func(rule string) string {
		return object("CiliumNetworkPolicy", "name: p, namespace: default", "endpointSelector: {}, ingress: ["+rule+"]")
	}
	conversionCase{lines(define("{}"), define("{}")), Exact, "identical duplicates of objects: 1\n", "", "web>db"}.check(t, Options{})
	for _, text := range []string{
		lines(define("{}"), define("{fromEntities: [all]}")),
		lines(define("{}"), object("GlobalNetworkSet", "name: s, labels: {a: b}", ""), object("GlobalNetworkSet", "name: s", "")),
	} {
		all, _ := expandPolicies(text)
		if _, err := Convert(stdinSource(all), Options{}); err == nil || !strings.Contains(err.Error(), "is already defined at standard input:") {
			t.Errorf("%s: got %v, want an error that names the first definition", text, err)
		}
	}
}

func TestPodAndNodeRangesMustHaveSameFamilies(t *testing.T) {
	o := peerOptions()
	o.Pods = kithtest.Prefixes("10.244.0.0/16", "fd00::/8")
	all, _ := expandPolicies(ciliumWebPolicyPrefix + "egress: [{toEntities: [world]}]")
	if _, err := Convert(stdinSource(all), o); err == nil || !strings.Contains(err.Error(), "--pod-cidr has an IPv6 range, but --node-cidr has none") {
		t.Errorf("got %v, want an error about IPv6", err)
	}
}

// convertWithoutRendering converts policies, but does not write and validate their YAML, which takes most of the time.
func convertWithoutRendering(t *testing.T, text string, o Options) *input {
	t.Helper()
	all, _ := expandPolicies(text)
	in, err := readInput(stdinSource(all), o.AllowWider)
	if err != nil {
		t.Fatal(err)
	}
	in.convertPolicies(o)
	return in
}

func TestPoliciesOfDifferentNamespacesSharePriority(t *testing.T) {
	const rules = "order: 5, egress: [{action: Allow, protocol: UDP}, {action: Deny, destination: {nets: [10.1.0.0/16]}}, {action: Allow}]"
	var teams []string
	for i := range lastPriority - denyPriority + 1 {
		teams = append(teams, object("NetworkPolicy", fmt.Sprintf("name: p, namespace: team-%d", i), rules))
	}
	c := clusterWith(t, "")
	for _, s := range convertWithoutRendering(t, lines(append(teams, "np "+rules)...), Options{}).policies {
		if s.Status != Exact || s.output[0].Priority != denyPriority {
			t.Fatalf("got %v at priority %d, want exact at %d", s.Report, s.output[0].Priority, denyPriority)
		}
		c.Policies = append(c.Policies, s.output...)
	}
	checkVerdicts(t, c, "web>net web>lan:53/UDP", "web>lan", "")
}

func TestClusterWideRulesDoNotGrowWithNamespaces(t *testing.T) {
	policies := []string{"ccnp endpointSelector: {}, " + noDefaultDeny + "ingress: [{fromEndpoints: [{}]}], egress: [{toFQDNs: [{matchName: example.org}]}]"}
	for i := range 20 {
		policies = append(policies, object("CiliumNetworkPolicy", fmt.Sprintf("name: p, namespace: team-%d", i), "endpointSelector: {}, ingress: [{}], egress: [{}]"))
	}
	if s := convertWithoutRendering(t, lines(policies...), Options{}).policies[0]; s.Status != Exact || len(s.output) != 2 {
		t.Errorf("got %v with %d objects, want exact with one for each direction", s.Report, len(s.output))
	}
}
