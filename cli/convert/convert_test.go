package convert

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

const clusterYAML = `
{apiVersion: v1, kind: List, items: [
{apiVersion: v1, kind: Namespace, metadata: {name: kube-system, labels: {team: ops}}},
{apiVersion: v1, kind: Node, metadata: {name: other, labels: {role: edge}}, status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}},
{apiVersion: v1, kind: Node, metadata: {name: own}, spec: {podCIDRs: [10.244.0.0/24]}, status: {addresses: [{type: InternalIP, address: 192.0.2.3}]}},
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, status: {podIPs: [{ip: 10.244.0.11}, {ip: "fd00::1"}]}},
{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {app: db}}, spec: {containers: [{ports: [{name: sql, containerPort: 5432}]}]}, status: {podIP: 10.244.0.2}},
{apiVersion: v1, kind: Pod, metadata: {name: job}, status: {podIP: 10.244.0.3}},
{apiVersion: v1, kind: Pod, metadata: {name: ops, namespace: kube-system, labels: {app: web}}, status: {podIP: 10.244.0.4}}]}
`

func addressOf(name string) netip.Addr {
	return netip.MustParseAddr(map[string]string{
		"web": "10.244.0.11", "db": "10.244.0.2", "job": "10.244.0.3", "ops": "10.244.0.4", "node": "192.0.2.2", "api": "192.0.2.1",
		"own": "192.0.2.3", "lan": "10.1.0.1", "net": "203.0.113.1", "web6": "fd00::1", "net6": "2001:db8::1",
	}[name])
}

func testOptions() Options {
	return Options{Pods: kithtest.Prefixes("10.244.0.0/16", "fd00::/8"), Nodes: kithtest.Prefixes("192.0.2.0/24", "2001:db8:1::/64"), APIServers: kithtest.Prefixes("192.0.2.1/32"), AdminAccept: true}
}

// expandPolicies expands lines of the form "SHORTKIND SPEC" into YAML manifests in the namespace default. A line that
// starts with a brace is a complete object. It returns all manifests in all, and only Kubernetes' policies in native.
func expandPolicies(lines string) (all, native string) {
	for i, line := range strings.Split(lines, "\n") {
		short, spec, _ := strings.Cut(line, " ")
		version, kind, _ := strings.Cut(map[string]string{
			"cnp": "cilium.io/v2 CiliumNetworkPolicy", "ccnp": "cilium.io/v2 CiliumClusterwideNetworkPolicy", "k8s": "networking.k8s.io/v1 NetworkPolicy",
			"np": "projectcalico.org/v3 NetworkPolicy", "gnp": "projectcalico.org/v3 GlobalNetworkPolicy", "crd": "crd.projectcalico.org/v1 NetworkPolicy",
			"anp": "policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy", "banp": "policy.networking.k8s.io/v1alpha1 BaselineAdminNetworkPolicy",
			"staged": "projectcalico.org/v3 StagedNetworkPolicy",
		}[short], " ")
		if !strings.HasPrefix(spec, "specs:") {
			spec = "spec: {" + spec + "}"
		}
		text := fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: p%d, namespace: default}, %s}\n", version, kind, i, spec)
		if strings.HasPrefix(line, "{") {
			text = "---\n" + line + "\n"
		}
		if all += text; short == "k8s" {
			native += text
		}
	}
	return all, native
}

// object returns a line for expandPolicies.
func object(kind, metadata, spec string) string {
	version := "projectcalico.org/v3"
	switch {
	case strings.HasPrefix(kind, "Cilium"):
		version = "cilium.io/v2"
	case kind == "Service" || kind == "Namespace":
		version = "v1"
	}
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {%s}, spec: {%s}}", version, kind, metadata, spec)
}

func stdinSource(text string) manifest.Source {
	return manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(text)}
}

// convertAndApply converts the policies in lines. It returns the result, and the test cluster with the converted
// policies applied.
func convertAndApply(t *testing.T, lines string, o Options) (Result, policy.Cluster) {
	t.Helper()
	all, native := expandPolicies(lines)
	r, err := Convert(stdinSource(all), o)
	if err != nil {
		t.Fatalf("%s: %v", lines, err)
	}
	return r, clusterWith(t, native+string(r.Manifests))
}

// clusterWith returns the test cluster with additional manifests.
func clusterWith(t *testing.T, manifests string) policy.Cluster {
	t.Helper()
	found, err := manifest.Read(stdinSource(clusterYAML + manifests))
	if err != nil {
		t.Fatalf("%s: %v", manifests, err)
	}
	for _, p := range found.Cluster.Pods {
		found.Cluster.DNSAnswers = append(found.Cluster.DNSAnswers, policy.DNSAnswer{Pod: p.Key(), Name: "a.b.example.org", Address: addressOf("net")})
	}
	found.Cluster.APIServer = []netip.AddrPort{netip.AddrPortFrom(addressOf("api"), 6443)}
	return found.Cluster
}

// checkVerdicts checks two lists of connections in the form that decideConnection takes.
func checkVerdicts(t *testing.T, c policy.Cluster, allowed, denied, context string) {
	t.Helper()
	for want, connections := range map[bool]string{true: allowed, false: denied} {
		for connection := range strings.FieldsSeq(connections) {
			if got := decideConnection(t, c, connection).Allowed; got != want {
				t.Errorf("%s: got allowed=%v, want %v\n%s", connection, got, want, context)
			}
		}
	}
}

// decideConnection returns the verdict for a connection written as FROM>TO or FROM>TO:PORT.
func decideConnection(t *testing.T, c policy.Cluster, connection string) policy.Verdict {
	t.Helper()
	parts := strings.Split(strings.Replace(connection, ">", ":", 1)+":80", ":")
	port, err := matrix.ParsePort(parts[2])
	if err != nil {
		t.Fatal(err)
	}
	return policy.Decide(c, policy.Flow{Source: addressOf(parts[0]), Destination: addressOf(parts[1]), Protocol: port.Protocol, Port: port.Number})
}

const (
	ciliumDBPolicyPrefix  = "cnp endpointSelector: {matchLabels: {app: db}}, "
	ciliumWebPolicyPrefix = "cnp endpointSelector: {matchLabels: {'k8s:app': web}}, "
	adminPolicyPrefix     = "anp priority: 5, subject: {namespaces: {}}, "
	calicoDBPolicyPrefix  = `np selector: app == "db", `
	calicoWebPolicyPrefix = `np selector: app == "web", `
	noDefaultDeny         = "enableDefaultDeny: {ingress: false, egress: false}, "
)

// TestConvertedPoliciesGiveExpectedVerdicts checks the verdicts that result from every supported field. The e2e test
// TestConvertedPoliciesAreValid sends this test's golden file to an API server.
func TestConvertedPoliciesGiveExpectedVerdicts(t *testing.T) {
	var output []string
	for _, tt := range []struct {
		policies        string
		status          Status
		allowed, denied string
	}{
		{ciliumDBPolicyPrefix + "description: d, labels: [{key: k}], ingress: [{}]", Exact, "db>web job>web", "web>db net>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchLabels: {'any:app': web}}]}]", Exact, "web>db", "ops>db job>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{}]}]", Exact, "job>db", "ops>db net>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: []}]", Narrower, "", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system}}]}]", Exact, "ops>db", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.namespace.labels.team: ops}}]}]", Exact, "ops>db", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchExpressions: [{key: app, operator: NotIn, values: [web]}]}]}]", Exact, "job>db", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: a}}, {matchLabels: {app: web}}]}]", Narrower, "web>db", "job>db"},
		{ciliumDBPolicyPrefix + "ingress: [{toPorts: [{ports: [{port: '80'}, {port: '90', endPort: 92, protocol: UDP}, {port: sql, protocol: TCP}]}]}]", Exact,
			"net>db web>db:80/SCTP web>db:92/UDP web>db:5432", "web>db:92 web>db:93/UDP"},
		{ciliumDBPolicyPrefix + "ingress: [{toPorts: [{ports: [{port: '0', protocol: UDP}]}]}]", Exact, "web>db:9/UDP", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '80'}], rules: {http: [{method: GET}]}}]}]", Narrower, "", "web>db web>db:81"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{}], icmps: [{fields: [{type: 8}]}]}]", Narrower, "", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromCIDR: [10.0.0.0/8]}]", Exact, "lan>db", "web>db net>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromCIDR: [10.244.0.11]}]", Exact, "", "web>db net>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromCIDRSet: [{cidr: 0.0.0.0/0, except: [10.1.0.0/16]}]}]", Narrower, "net>db", "lan>db node>db web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEntities: [cluster]}]", Exact, "ops>db node>db", "net>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: web}}]}]", Exact, "net>db ops>db", "web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchExpressions: [{key: app, operator: In, values: [web, x]}]}]}]", Exact, "web>db", "job>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoints: [{matchExpressions: [{key: app, operator: DoesNotExist}]}]}]", Exact, "job>db", "web>db"},
		{"cnp endpointSelector: {matchExpressions: [{key: app, operator: Exists}]}, enableDefaultDeny: {ingress: true}, ingress: [{}]", Exact, "web>job", "job>web job>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEntities: [world]}]", Narrower, "net>db", "web>db node>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEntities: [kube-apiserver, host]}]", Exact, "api>db", "node>db web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{fromEntities: [remote-node]}]", Exact, "node>db", "net>db web>db"},
		{ciliumDBPolicyPrefix + "ingress: [{toPorts: [{ports: [{port: '80', protocol: SCTP}]}]}]", Exact, "web>db:80/SCTP", "web>db"},
		{ciliumDBPolicyPrefix + noDefaultDeny + "ingressDeny: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '80'}]}]}]", Exact, "web>db:81 ops>db", "web>db"},
		{ciliumWebPolicyPrefix + "egress: [{toCIDRSet: [{cidr: 0.0.0.0/0, except: [10.1.0.0/16]}]}]", Exact, "web>net", "web>lan web>db"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [cluster]}]", Exact, "web>ops web>node", "web>net"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: db}}]}, {toCIDR: [10.1.0.0/16]}, {toEntities: [kube-apiserver]}]", Exact,
			"web>job web>net web>node", "web>db web>lan web>api"},
		{ciliumWebPolicyPrefix + "egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: '53', protocol: ANY}], rules: {dns: [{matchPattern: '*'}]}}]}]", Exact, "web>db:53/UDP", "web>db"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [world]}]", Exact, "web>net web6>net6", "web>db web>node"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [world-ipv4, kube-apiserver, host]}]", Narrower, "web>net web>api", "web6>net6 web>node web>own"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [world-ipv6, remote-node]}]", Narrower, "web6>net6", "web>net web>db web>node web>own"},
		{ciliumWebPolicyPrefix + "egress: [{toEntities: [world-ipv6, remote-node, host]}]", Exact, "web6>net6 web>node web>own", "web>net web>db"},
		{ciliumWebPolicyPrefix + "egress: [{toServices: [{k8sService: {serviceName: a}}]}, {toCIDR: [10.1.0.1]}]", Narrower, "web>lan", "web>db"},
		{ciliumWebPolicyPrefix + "egress: [{toFQDNs: [{matchName: a.b.example.org}]}], egressDeny: [{toPorts: [{ports: [{port: '25'}]}]}]", Exact, "web>net", "web>lan web>net:25"},
		{ciliumWebPolicyPrefix + "egress: [{toFQDNs: [{matchPattern: '**.example.org'}]}]", Exact, "web>net", "web>lan"},
		{ciliumWebPolicyPrefix + "egress: [{toFQDNs: [{matchPattern: '*.example.org'}]}]", Narrower, "", "web>net"},
		{ciliumWebPolicyPrefix + noDefaultDeny + "egressDeny: [{toCIDRSet: [{cidr: 0.0.0.0/0, except: [10.1.0.0/16]}]}]", Exact, "web>db web>lan web>node", "web>net"},
		{ciliumDBPolicyPrefix + noDefaultDeny + "ingress: [{fromEndpoints: [{}]}]\nk8s podSelector: {}", Exact, "web>db", "ops>db db>web"},
		{"ccnp endpointSelector: {}, " + noDefaultDeny + "ingress: [{fromEndpoints: [{matchLabels: {app: web}}]}]\n" + ciliumDBPolicyPrefix + "ingress: [{}]", Exact, "ops>db job>web", "job>db"},
		{"ccnp endpointSelector: {}, egress: [{toEndpoints: [{matchLabels: {app: db}}]}]\n" + ciliumWebPolicyPrefix + "egress: [{toEntities: [world]}]", Exact, "ops>db web>db web>net", "ops>net web>job"},
		{"ccnp specs: [{endpointSelector: {matchLabels: {io.kubernetes.pod.namespace: default}}, ingress: [{}]}]", Exact, "web>ops", "net>db"},

		{calicoDBPolicyPrefix + "tier: default, performanceHints: [AssumeNeededOnEveryNode], preDNAT: false", Exact, "db>web", "web>db"},
		{calicoDBPolicyPrefix + "types: [Egress], ingress: [{action: Deny}]", Exact, "web>db", "db>web"},
		{`crd selector: app == "db"`, Exact, "web>job", "web>db db>web"},
		{calicoDBPolicyPrefix + "ingress: [{action: Log}, {action: Allow, metadata: {}, source: {selector: has(app)}}, {action: Deny}]", Exact, "web>db", "job>db ops>db net>db"},
		{calicoDBPolicyPrefix + `ingress: [{action: Allow, source: {namespaceSelector: team == "ops"}}]`, Exact, "ops>db", "web>db"},
		{calicoDBPolicyPrefix + `ingress: [{action: Allow, source: {selector: app == "db" && app == "web"}}]`, Exact, "", "web>db"},
		{calicoDBPolicyPrefix + "ingress: [{action: Allow, source: {selector: '!all()'}}]", Exact, "", "web>db"},
		{calicoDBPolicyPrefix + "ingress: [{action: Allow, protocol: TCP, destination: {ports: [80, '90:92', sql]}}, {action: Allow, protocol: 17}]", Exact,
			"net>db web>db:91 web>db:5432 web>db:7/UDP", "web>db:93"},
		{calicoDBPolicyPrefix + "ingress: [{action: Allow, protocol: ICMP}, {action: Allow, protocol: TCP, source: {ports: [1]}}, {action: Allow, destination: {selector: has(x)}}]", Narrower, "", "web>db"},
		{calicoWebPolicyPrefix + "egress: [{action: Allow, destination: {nets: [10.0.0.0/8], notNets: [10.1.0.0/16]}}]", Exact, "web>db db>web", "web>lan web>net"},
		{calicoDBPolicyPrefix + "types: [Ingress, Egress], doNotTrack: false, applyOnForward: false, ingress: [{action: Allow, protocol: SCTP, source: {nets: [10.1.0.0/16]}}]", Exact,
			"lan>db:80/SCTP", "lan>db net>db:80/SCTP db>web"},
		{calicoDBPolicyPrefix + "ingress: [{action: Allow, source: {notNets: [10.0.0.0/8]}}]", Exact, "net>db", "lan>db"},
		{calicoWebPolicyPrefix + "egress: [{action: Allow, protocol: UDP, destination: {namespaceSelector: has(team), ports: [53]}}]", Exact, "web>ops:53/UDP", "web>ops:53 web>db:53/UDP"},
		{calicoWebPolicyPrefix + "egress: [{action: Allow, destination: {notNets: [10.0.0.0/8]}}]", Exact, "web>net", "web>lan web6>net6"},
		{calicoWebPolicyPrefix + "order: 20, egress: [{action: Deny, destination: {nets: [10.0.0.0/8]}}, {action: Allow}]\n" +
			calicoWebPolicyPrefix + "order: 10, egress: [{action: Allow, destination: {selector: has(app)}}]", Exact, "web>db web>net", "web>job web>lan"},
		{`gnp namespaceSelector: projectcalico.org/name == "default", ingress: [{action: Allow, source: {selector: has(app)}}]`, Exact, "ops>db job>ops", "job>db"},
		{`gnp selector: projectcalico.org/namespace != "kube-system", types: [Egress]`, Exact, "ops>net", "web>net web>db"},

		{adminPolicyPrefix + "ingress: [{name: ops, action: Allow, from: [{namespaces: {matchLabels: {team: ops}}}]}]\nk8s podSelector: {}", Exact, "ops>db", "web>db"},
		{adminPolicyPrefix + "ingress: [{action: Deny, from: [{namespaces: {}}]}]\nanp priority: 1, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: db}}}}, " +
			"ingress: [{action: Pass, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}}]}]", Exact, "web>db", "job>db web>job"},
		{adminPolicyPrefix + "egress: [{action: Deny, to: [{namespaces: {}}], ports: [{portNumber: {port: 80}}, {portRange: {protocol: UDP, start: 1, end: 9}}, {namedPort: sql}]}]", Exact,
			"web>db:9", "web>db web>db:9/UDP web>db:5432"},
		{adminPolicyPrefix + "egress: [{action: Allow, to: [{domainNames: ['*.example.org']}, {nodes: {matchLabels: {role: edge}}}]}, " +
			strings.Repeat("{action: Deny, to: [{networks: [0.0.0.0/0]}]}, ", 25) + "]", Exact, "web>net web>node", "web>lan"},
		{"banp subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}}, egress: [" +
			"{action: Allow, to: [{nodes: {}}, {networks: [10.1.0.0/16]}], ports: [{portNumber: {protocol: TCP, port: 80}}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]", Exact,
			"web>node web>lan db>net", "web>lan:81 web>net"},
		{"banp subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]\nk8s ingress: [{}]", Exact, "ops>db", "db>ops"},
	} {
		r, c := convertAndApply(t, tt.policies, testOptions())
		if r.Status != tt.status {
			t.Errorf("%s: want %s, got %v", tt.policies, tt.status, r.Reports)
		}
		checkVerdicts(t, c, tt.allowed, tt.denied, tt.policies+"\n"+string(r.Manifests))
		for _, text := range strings.Split(string(r.Manifests), "---\n")[1:] {
			line, err := yaml.YAMLToJSON([]byte(text))
			if err != nil {
				t.Fatal(err)
			}
			output = append(output, string(line)+"\n")
		}
	}
	slices.Sort(output)
	kithtest.Golden(t, "testdata/output.json", strings.Join(slices.Compact(output), ""))
}

func TestRuleAllowsNothingIfRequiredOptionIsMissing(t *testing.T) {
	r, c := convertAndApply(t, ciliumWebPolicyPrefix+"egress: [{toEntities: [world, remote-node, ingress]}]", Options{})
	if r.Status != Narrower || len(r.Reports[0].Findings) != 3 {
		t.Errorf("got %v, want a narrower policy with 3 findings", r.Reports)
	}
	checkVerdicts(t, c, "", "web>net web>node web>ops", string(r.Manifests))
}

func TestUnsupportedPoliciesAreNotConvertible(t *testing.T) {
	for _, tt := range [][2]string{
		{ciliumDBPolicyPrefix + "ingress: [{fromEndpoint: [{}]}]", "standard input:2: spec.ingress[0].fromEndpoint: unknown"},
		{ciliumDBPolicyPrefix + "ingress: [{fromRequires: [{}]}]", "fromRequires"},
		{ciliumDBPolicyPrefix + "ingress: [{authentication: {mode: required}}]", "authentication"},
		{ciliumDBPolicyPrefix + "ingress: {}", "must be a list"},
		{ciliumDBPolicyPrefix + "ingress: &a [*a]", "contains itself"},
		{ciliumDBPolicyPrefix + "ingress: [{toPorts: [{ports: [{port: '70000'}]}]}]", "from 1 to 65535"},
		{ciliumDBPolicyPrefix + "ingressDeny: [{fromEntities: [world]}]", "only from pods"},
		{ciliumDBPolicyPrefix + "egressDeny: [{toServices: [{}]}]", "could allow more traffic"},
		{"cnp endpointSelector: {matchLabels: {'reserved:host': ''}}, ingress: [{}]", "reserved:host"},
		{"ccnp nodeSelector: {}", "nodeSelector: host policies"},
		{"gnp selector: all()", "--allow-wider=external-ingress"},
		{"np tier: security", "default tier"},
		{"np doNotTrack: true", "NodeFirewall"},
		{"np selector: app starts with 'a'", "starts with"},
		{"np ingress: [{action: Pass}]", "only Allow, Deny and Log"},
		{"np order: 1, ingress: [{action: Deny}]", "only from pods"},
		{"np egress: [{action: Allow}]\ngnp egress: [{action: Deny}]", "same order"},
		{object("HostEndpoint", "name: h", ""), "no equivalent"},
		{object("NETWORKSET", "name: s", ""), "misspelled"},
		{object("Tier.", "name: s", ""), "misspelled"},
		{object("CiliumNetworkpolicy", "name: p", ""), "no equivalent"},
		{object("CiliumNetworkPolicy", "name: '${APP}'", ""), "metadata.name: is not a valid name: the variable ${APP} was not substituted"},
		{object("CiliumNetworkPolicy", "name: p", "endpointSelector: {}, egressDeny: [{toEndpoints: [{}]}]"), "set metadata.namespace, or use -n"},
		{ciliumDBPolicyPrefix + "egressDeny: [{toCIDR: ['${LAN}']}]", "${LAN} was not substituted"},
		{ciliumDBPolicyPrefix + "egressDeny: [{toCIDRSet: [{cidrGroupRef: absent}]}]", "no such CiliumCIDRGroup"},
		{ciliumDBPolicyPrefix + "egressDeny: [{toEntities: [host]}]", "only together with"},
		{"np order: 1, ingress: [{action: Deny, source: {nets: [10.244.0.0/24]}}]", "either inside or outside"},
		{"np order: 1, egress: [{action: Deny}]\n" + adminPolicyPrefix + "egress: [{action: Pass, to: [{nodes: {}}]}]", "could bypass"},
		{"anp priority: 1001, subject: {namespaces: {}}, egress: [{action: Deny, to: [{nodes: {}}]}]", "at most 1000"},
	} {
		if r, _ := convertAndApply(t, tt[0], testOptions()); r.Status != NotConvertible || !strings.Contains(fmt.Sprint(r.Reports), tt[1]) {
			t.Errorf("%s: want %q, got %v", tt[0], tt[1], r.Reports)
		}
	}
}
