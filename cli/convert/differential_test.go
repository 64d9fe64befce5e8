package convert

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// This file compares converted policies with a model of Cilium and Calico that shares no code with the converter. Each
// piece of YAML comes with the list of the test cluster's endpoints or ports that it matches.

type modelChoice struct{ yaml, matches string }

func (c modelChoice) has(name string) bool { return slices.Contains(strings.Fields(c.matches), name) }

func choose(r *rand.Rand, choices ...modelChoice) modelChoice { return choices[r.IntN(len(choices))] }

const (
	modelPods  = "web db job ops"
	modelPeers = modelPods + " lan net node api own"
	modelPorts = "80 5432 6443"
)

type modelRule struct {
	allows             bool
	pods, peers, ports modelChoice
}

// modelPolicies holds policies of one direction: their manifests, and their meaning.
type modelPolicies struct {
	lines    []string
	rules    []modelRule // the first match decides
	isolated string
}

// allows returns the model's verdict. The port 5432 is named sql on db.
func (m *modelPolicies) allows(pod, peer, destination, port string) bool {
	for _, r := range m.rules {
		if r.pods.has(pod) && r.peers.has(peer) && (r.ports.has(port) || r.ports.has(destination+":"+port)) {
			return r.allows
		}
	}
	return !modelChoice{matches: m.isolated}.has(pod)
}

func (m *modelPolicies) addNativePolicy(d policy.Direction) {
	m.lines = append(m.lines, fmt.Sprintf("k8s podSelector: {matchLabels: {app: db}}, policyTypes: [%s], %s: [{ports: [{port: 80}]}]", []string{"Ingress", "Egress"}[d], d))
	m.rules = append(m.rules, modelRule{true, modelChoice{matches: "db"}, modelChoice{matches: modelPeers}, modelChoice{matches: "80"}})
	m.isolated += " db"
}

func randomCiliumPolicies(r *rand.Rand, d policy.Direction) (m modelPolicies) {
	m.lines = []string{object("CiliumCIDRGroup", "name: lan", "externalCIDRs: [10.0.0.0/8]"), object("Service", "name: db, namespace: default", "selector: {app: db}")}
	if r.IntN(4) == 0 {
		m.addNativePolicy(d)
	}
	for range 1 + r.IntN(3) {
		subject := choose(r, modelChoice{"cnp endpointSelector: {}", "web db job"}, modelChoice{"cnp endpointSelector: {matchLabels: {app: db}}", "db"},
			modelChoice{"cnp endpointSelector: {matchExpressions: [{key: app, operator: Exists}]}", "web db"},
			modelChoice{"ccnp endpointSelector: {}", modelPods}, modelChoice{"ccnp endpointSelector: {matchLabels: {app: web}}", "web ops"},
			modelChoice{"ccnp endpointSelector: {matchLabels: {io.cilium.k8s.namespace.labels.team: ops}}", "ops"},
			modelChoice{"ccnp endpointSelector: {matchExpressions: [{key: io.kubernetes.pod.namespace, operator: NotIn, values: [kube-system]}]}", "web db job"})
		peers := []modelChoice{
			{"Entities: [all]", modelPeers}, {"Entities: [world]", "lan net"}, {"Entities: [cluster]", modelPods + " node api own"}, {"Entities: [host]", "own"},
			{"Entities: [kube-apiserver]", "api"}, {"Entities: [ingress]", "ops"}, {"CIDRSet: [{cidrGroupRef: lan}]", "lan"},
			{"Endpoints: [{matchLabels: {io.kubernetes.pod.namespace: default, app: web}}]", "web"}, {"Endpoints: [{}]", modelPods},
		}
		if strings.HasPrefix(subject.yaml, "cnp") {
			peers[len(peers)-1].matches = "web db job"
		}
		text, isolates := subject.yaml, r.IntN(2) == 0
		if isolates {
			m.isolated += " " + subject.matches
		} else {
			text += fmt.Sprintf(", enableDefaultDeny: {%s: false}", d)
		}
		for _, list := range []string{d.String() + "Deny", d.String()}[min(1, r.IntN(4)):] {
			rule := modelRule{allows: list == d.String(), pods: subject}
			if rule.allows && d == policy.Egress {
				peers = append(peers, modelChoice{"FQDNs: [{matchName: a.b.example.org}]", "net"}, modelChoice{"Services: [{k8sService: {serviceName: db}}]", "db"})
			}
			rule.peers = choose(r, peers...)
			rule.ports = choose(r, modelChoice{"", modelPorts}, modelChoice{"", modelPorts}, modelChoice{"{ports: [{port: '80'}]}", "80"}, modelChoice{"{ports: [{port: '6443'}, {port: sql}]}", "6443 db:5432"})
			text += fmt.Sprintf(", %s: [{%s%s, toPorts: [%s]}]", list, peerKey(d), rule.peers.yaml, rule.ports.yaml)
			if rule.allows {
				m.rules = append(m.rules, rule)
			} else {
				m.rules = slices.Insert(m.rules, 0, rule)
			}
		}
		m.lines = append(m.lines, text)
	}
	return m
}

func randomCalicoPolicies(r *rand.Rand, d policy.Direction) (m modelPolicies) {
	m.lines = []string{object("GlobalNetworkSet", "name: lan, labels: {zone: lan}", "nets: [10.1.0.0/16]")}
	for _, order := range []int{10, 20, calicoOrderOfK8sPolicies, 2000, 3000} {
		if r.IntN(2) == 0 && order != 2000 {
			continue
		}
		if order == calicoOrderOfK8sPolicies {
			m.addNativePolicy(d)
			continue
		}
		subject := choose(r, modelChoice{calicoDBPolicyPrefix, "db"}, modelChoice{"np ", "web db job"}, modelChoice{`np selector: app == "web" || has(app), `, "web db"},
			modelChoice{"gnp selector: has(app), ", "web db ops"}, modelChoice{"gnp namespaceSelector: has(team), ", "ops"})
		var rules string
		for range 1 + r.IntN(3) {
			rule := modelRule{allows: r.IntN(3) > 0}
			rule.peers = choose(r, modelChoice{"", modelPeers}, modelChoice{"nets: [10.0.0.0/8]", modelPods + " lan"}, modelChoice{"nets: [192.0.2.0/24]", "node api own"},
				modelChoice{"nets: [10.244.0.2/32]", "db"}, modelChoice{"namespaceSelector: has(team)", "ops"},
				modelChoice{"namespaceSelector: all(), selector: has(app)", "web db ops"}, modelChoice{"namespaceSelector: global(), selector: has(zone)", "lan"})
			rule.ports = choose(r, modelChoice{"[]", modelPorts}, modelChoice{"[]", modelPorts}, modelChoice{"[80]", "80"}, modelChoice{"[6443, sql]", "6443 db:5432"})
			local := choose(r, modelChoice{"", modelPods}, modelChoice{"", modelPods}, modelChoice{"selector: app == 'web'", "web ops"})
			rule.pods.matches = strings.Join(slices.DeleteFunc(strings.Fields(subject.matches), func(pod string) bool { return !local.has(pod) }), " ")
			source, destination := rule.peers.yaml, local.yaml
			if d == policy.Egress {
				source, destination = destination, source
			}
			rules += fmt.Sprintf("{action: %s, protocol: TCP, source: {%s}, destination: {ports: %s, %s}},", map[bool]string{true: "Allow", false: "Deny"}[rule.allows], source, rule.ports.yaml, destination)
			m.rules = append(m.rules, rule)
		}
		m.isolated += " " + subject.matches
		m.lines = slices.Insert(m.lines, 0, fmt.Sprintf("%sorder: %d, %s: [%s]", subject.yaml, order, d, rules))
	}
	return m
}

// TestConvertedPoliciesMatchModel converts random policies. The output may deny what the model allows only if it is
// reported as narrower, and may allow more only if it is reported as wider, and then only for sources other than pods.
func TestConvertedPoliciesMatchModel(t *testing.T) {
	c := clusterWith(t, "")
	for family, generate := range map[string]func(*rand.Rand, policy.Direction) modelPolicies{familyCilium: randomCiliumPolicies, familyCalico: randomCalicoPolicies} {
		counts := map[Status]int{}
		for seed := range testscale.Seeds(t, modelSeeds) {
			r, d := random.New(seed), bothDirections()[seed%2]
			m := generate(r, d)
			if r.IntN(2) == 0 {
				m.lines = append(m.lines, object("Namespace", "name: default", ""), object("Namespace", "name: kube-system", ""))
			}
			in := convertWithoutRendering(t, lines(m.lines...), peerOptions(ExternalIngress, ForwardedClients, AllNodes))
			c.Policies = slices.Clone(in.native.Cluster.Policies)
			var status Status
			for _, s := range in.policies {
				c.Policies, status = append(c.Policies, s.output...), status|s.Status
			}
			if counts[status]++; status == NotConvertible {
				continue
			}
			if problem := m.firstUnreportedDifference(t, c, d, status); problem != "" {
				t.Fatalf("%s, seed %d: %s\n%s\n%s", family, seed, problem, lines(m.lines...), render(in.policies))
			}
		}
		if counts[Exact] < modelSeeds/10 || counts[Wider] == 0 || counts[Narrower] == 0 {
			t.Errorf("%s: too few cases: %v", family, counts)
		}
	}
}

const modelSeeds = 120

func (m *modelPolicies) firstUnreportedDifference(t *testing.T, c policy.Cluster, d policy.Direction, status Status) string {
	for pod := range strings.FieldsSeq(modelPods) {
		for peer := range strings.FieldsSeq(strings.Replace(modelPeers, pod, "", 1)) {
			for port := range strings.FieldsSeq(modelPorts) {
				source, destination := peer, pod
				if d == policy.Egress {
					source, destination = pod, peer
				}
				connection := source + ">" + destination + ":" + port
				got, want := decideConnection(t, c, connection).Allowed, m.allows(pod, peer, destination, port)
				switch {
				case got == want:
				case got && peer == "own" && d == policy.Ingress: // a node may always reach its own pods
				case got && status&Wider != 0 && d == policy.Ingress && !strings.Contains(modelPods, peer):
				case got && status&Wider != 0 && strings.Contains(strings.Join(m.lines, ""), "host") && (peer == "node" || peer == "api"):
				case want && status&Narrower != 0:
				case want && destination == "api" && port != "6443": // the api-server peer has only one port
				default:
					return fmt.Sprintf("%s: got allowed=%v with the status %s", connection, got, status)
				}
			}
		}
	}
	return ""
}

// FuzzConvert checks that no input causes a panic, and that nothing is wider without permission.
func FuzzConvert(f *testing.F) {
	for seed := range uint64(2) {
		for _, m := range []modelPolicies{randomCiliumPolicies(random.New(seed), policy.Egress), randomCalicoPolicies(random.New(seed), policy.Ingress)} {
			all, _ := expandPolicies(lines(m.lines...))
			f.Add(all)
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		r, _ := Convert(stdinSource(text), peerOptions())
		for _, report := range r.Reports {
			if report.Status != NotConvertible && report.Status&Wider != 0 {
				t.Errorf("got %v without permission", report)
			}
		}
	})
}
