package cli

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// stepsApp is a workload of a random cluster. A database is two StatefulSets with one serviceName, whose pods label
// themselves with their role, and use electionPort only in an election.
type stepsApp struct {
	namespace, name string
	port            uint16
	isDatabase      bool
	outsideClient   int // the last byte of the only client of its load balancer, or 0
	clients         []*stepsApp
	hasOwnPolicy    bool
}

const electionPort = 8008

// stepsCluster has random applications, and the policies that have been applied to them.
type stepsCluster struct {
	apps     []*stepsApp // the first three are CoreDNS, an ingress controller and an unrelated app
	policies map[policy.Name]string
	isIPv6   bool
}

func randomStepsCluster(rng *rand.Rand) stepsCluster {
	c := stepsCluster{policies: map[policy.Name]string{}, isIPv6: rng.IntN(2) == 0, apps: []*stepsApp{
		{namespace: "kube-system", name: "coredns", port: 53}, {namespace: "kube-system", name: "traefik", port: 8000}, {namespace: "den", name: "stranger", port: 80},
	}}
	for i := range 3 + rng.IntN(5) {
		a := &stepsApp{namespace: fmt.Sprint("team", rng.IntN(3)), name: fmt.Sprint("app", i), port: []uint16{8080, 5432}[rng.IntN(2)]}
		if a.isDatabase = rng.IntN(3) == 0; !a.isDatabase && rng.IntN(3) == 0 {
			a.outsideClient = 10 + i
		}
		c.apps = append(c.apps, a)
	}
	c.apps[0].clients = c.apps[1:]
	for _, a := range c.apps[3:] {
		for i, client := range c.apps {
			if i != 0 && i != 2 && client != a && rng.IntN(3) == 0 {
				a.clients = append(a.clients, client)
			}
		}
		if a.outsideClient == 0 && len(a.clients) == 0 {
			a.clients = c.apps[1:2]
		}
		if a.hasOwnPolicy = a.outsideClient == 0 && rng.IntN(4) == 0; a.hasOwnPolicy {
			c.policies[policy.Name{Namespace: a.namespace, Name: a.name}] = a.ownPolicy()
		}
	}
	return c
}

func (a *stepsApp) labels() string {
	if a.name == "coredns" {
		return "k8s-app: kube-dns"
	}
	return "app: " + a.name
}

// ownPolicy returns a chart's policy, which admits only the clients and the members.
func (a *stepsApp) ownPolicy() string {
	rules := "{from: [{podSelector: {matchLabels: {" + a.labels() + "}}}]}"
	for _, client := range a.clients {
		rules += fmt.Sprintf(", {from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %s}}, podSelector: {matchLabels: {%s}}}], ports: [{port: %d}]}",
			client.namespace, client.labels(), a.port)
	}
	return lintPolicy(a.namespace+"/"+a.name, "podSelector: {matchLabels: {"+a.labels()+"}}, ingress: ["+rules+"]")
}

// pods returns an application's pods. The first is the leader during the recording. After a failover, the standby is
// the leader, all IPs have changed, and a new member has no role yet.
func (c stepsCluster) pods(a *stepsApp, failovers int) (all []identity.Pod) {
	names := []string{a.name + "-7d-x"}
	if a.isDatabase {
		names = []string{a.name + "-0", a.name + "-standby-0", a.name + "-1"}[:2+failovers]
	}
	for i, name := range names {
		key, value, _ := strings.Cut(a.labels(), ": ")
		p := identity.Pod{Namespace: a.namespace, Name: name, Labels: map[string]string{key: value, "pod-template-hash": "7d"}}
		if a.isDatabase {
			p.Labels = map[string]string{key: value, "statefulset.kubernetes.io/pod-name": name, "set": name[:len(name)-2]}
			if i < 2 {
				p.Labels["role"] = map[bool]string{true: "master", false: "replica"}[i == failovers]
			}
		}
		p.Ports = []identity.NamedPort{{Name: "main", Protocol: identity.TCP, Number: a.port}}
		node, host := 1+(i+failovers)%2, 10+40*failovers+3*slices.Index(c.apps, a)+i
		p.Node, p.Addresses = fmt.Sprint("n", node), []netip.Addr{serviceClient{isIPv6: c.isIPv6}.address("10.244.%d.%d", "fd00:244:0:%d::%d", node, host)}
		all = append(all, p)
	}
	return all
}

func (c stepsCluster) outside(host int) netip.Addr {
	return serviceClient{isIPv6: c.isIPv6}.address("172.16.%d.9", "fd00:16:%d::9", host)
}

func (c stepsCluster) manifests() string {
	text := nodeManifests(2)
	for _, a := range c.apps {
		name, container := a.namespace+"/"+a.name, fmt.Sprintf("{name: c, ports: [{name: main, containerPort: %d}]", a.port)
		service := ""
		if a.outsideClient != 0 {
			service = ", type: LoadBalancer, externalTrafficPolicy: Local"
		}
		text += lintObject("v1", "Service", name, fmt.Sprintf("spec: {selector: {%s}, ports: [{port: %d}]%s}", a.labels(), a.port, service))
		if !a.isDatabase {
			text += lintObject("apps/v1", "Deployment", name, "spec: {template: {metadata: {labels: {"+a.labels()+"}}, spec: {containers: ["+container+"}]}}}")
		}
		for _, p := range c.pods(a, 0) {
			owner := "ReplicaSet, name: " + a.name + "-7d"
			if a.isDatabase {
				owner = "StatefulSet, name: " + p.Labels["set"]
				text += lintObject("apps/v1", "StatefulSet", a.namespace+"/"+p.Labels["set"], fmt.Sprintf(
					"spec: {serviceName: %s, template: {metadata: {labels: {%s, set: %s}}, spec: {containers: [%s, readinessProbe: {httpGet: {port: %d}}}]}}}",
					a.name, a.labels(), p.Labels["set"], container, electionPort))
			}
			podLabels, _ := json.Marshal(p.Labels)
			text += fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {namespace: %s, name: %s, labels: %s, ownerReferences: [{kind: %s, controller: true}]}, "+
				"spec: {nodeName: %s, containers: [%s}]}, status: {podIPs: [{ip: '%s'}]}}\n", p.Namespace, p.Name, podLabels, owner, p.Node, container, p.Addresses[0])
		}
	}
	return text
}

// records returns the steady state: all clients and the standby use only the leader.
func (c stepsCluster) records() (text string) {
	endpoint := func(p identity.Pod) flow.Endpoint {
		return flow.Endpoint{Address: p.Addresses[0], Owner: &flow.Owner{Namespace: p.Namespace, Pod: p.Name, Labels: p.Labels, Node: p.Node}}
	}
	for _, a := range c.apps {
		var sources []flow.Endpoint
		for _, client := range append(slices.Clone(a.clients), a) {
			for _, p := range c.pods(client, 0) {
				sources = append(sources, endpoint(p))
			}
		}
		if a.outsideClient != 0 {
			sources = append(sources, flow.Endpoint{Address: c.outside(a.outsideClient)})
		}
		for _, source := range sources {
			r := flow.Record{Time: time.Unix(1e9, 0), Node: "n1", Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Count: 5, Source: source, Destination: endpoint(c.pods(a, 0)[0])}
			r.Destination.Port = a.port
			line, _ := json.Marshal(r)
			text += string(line) + "\n"
		}
	}
	return text
}

func (c stepsCluster) policyText() (text string) {
	for _, name := range slices.SortedFunc(maps.Keys(c.policies), func(a, b policy.Name) int { return strings.Compare(a.String(), b.String()) }) {
		text += "---\n" + c.policies[name]
	}
	return text
}

func readObjects(t *testing.T, text string) policy.Cluster {
	t.Helper()
	found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(text)})
	if err != nil {
		t.Fatal(err)
	}
	return found.Cluster
}

// afterFailover returns the cluster with the current policies, after a failover of every database.
func (c stepsCluster) afterFailover(t *testing.T) policy.Cluster {
	t.Helper()
	model := readObjects(t, nodeManifests(2)+c.policyText())
	for _, a := range c.apps {
		model.Pods = append(model.Pods, c.pods(a, 1)...)
		model.Namespaces = append(model.Namespaces, identity.Namespace{Name: a.namespace})
	}
	return model
}

// flows returns the connections from the pods of client to those of server, after a failover.
func (c stepsCluster) flows(client, server *stepsApp, port uint16) (all []policy.Flow) {
	for _, from := range c.pods(client, 1) {
		for _, to := range c.pods(server, 1) {
			all = append(all, policy.Flow{Source: from.Addresses[0], Destination: to.Addresses[0], Protocol: identity.TCP, Port: port})
		}
	}
	return all
}

func (c stepsCluster) outsideFlow(host int, server *stepsApp) policy.Flow {
	return policy.Flow{Source: c.outside(host), Destination: c.pods(server, 1)[0].Addresses[0], Protocol: identity.TCP, Port: server.port}
}

// expectations returns the connections that must always work, and those that every step must deny.
func (c stepsCluster) expectations() (wanted, unwanted []policy.Flow) {
	for _, a := range c.apps {
		for _, client := range a.clients {
			wanted = append(wanted, c.flows(client, a, a.port)...)
		}
		if a.isDatabase {
			wanted = slices.Concat(wanted, c.flows(a, a, a.port), c.flows(a, a, electionPort))
		}
		for _, frontEnd := range c.apps {
			if frontEnd == a && a.outsideClient != 0 {
				wanted = append(wanted, c.outsideFlow(a.outsideClient, a))
			} else {
				unwanted = append(unwanted, c.outsideFlow(frontEnd.outsideClient, a))
			}
		}
		if strings.HasPrefix(a.namespace, "team") {
			unwanted = append(unwanted, c.flows(c.apps[2], a, a.port)...)
		}
	}
	return wanted, unwanted
}

// apply applies the documents in order, as kubectl does. It returns the first wanted connection that one of them cuts.
// A front end needs two policies by namespace at once, which `kith policy apply` bridges, so those count as one change.
func (c stepsCluster) apply(t *testing.T, documents string) string {
	t.Helper()
	wanted, _ := c.expectations()
	model := c.afterFailover(t)
	all := strings.Split(documents, "---\n")
	for i, document := range all {
		for _, p := range readObjects(t, document).Policies {
			c.policies[p.Key()] = document
			model.Policies = append(slices.DeleteFunc(model.Policies, func(old policy.Policy) bool { return old.Key() == p.Key() }), p)
			if strings.Contains(document, "suggested-by: namespace") && i < len(all)-1 {
				continue
			}
			for _, f := range wanted {
				if v := policy.Decide(model, f); !v.Allowed {
					return fmt.Sprintf("after %s, %+v is denied: %s; %s", p.Key(), f, v.Egress.Reason, v.Ingress.Reason)
				}
			}
		}
	}
	return ""
}

// loosened returns a connection that is allowed although it is unwanted, or was denied before.
func (c stepsCluster) loosened(t *testing.T, before policy.Cluster) string {
	t.Helper()
	_, denied := c.expectations()
	for _, client := range c.apps {
		for _, server := range c.apps {
			for _, port := range []uint16{53, 5432, 8080, electionPort} {
				denied = append(denied, slices.DeleteFunc(c.flows(client, server, port), func(f policy.Flow) bool { return policy.Decide(before, f).Allowed })...)
			}
		}
	}
	after := c.afterFailover(t)
	for _, f := range denied {
		if v := policy.Decide(after, f); v.Allowed {
			return fmt.Sprintf("%+v is allowed: %s", f, v.Ingress.Reason)
		}
	}
	return ""
}

// TestSuggestedPoliciesSurviveFailoversAfterEachStep takes random clusters through the steps of the guide, or straight
// to policies by workload.
//
//kith:slow
func TestSuggestedPoliciesSurviveFailoversAfterEachStep(t *testing.T) {
	for seed := range testscale.Seeds(t, 8) {
		rng := rand.New(rand.NewPCG(seed, 1))
		c := randomStepsCluster(rng)
		objects, records := lintFile(t, "all.yaml", c.manifests()), lintFile(t, "flows.json", c.records())
		chosen := c.apps[3].namespace
		steps := []string{"-A --by namespace --ingress", chosen + " --by namespace --egress", chosen, "-A --by namespace", "-A"}
		if rng.IntN(4) == 0 {
			steps = []string{"-A", "-A --by namespace"}
		}
		for _, step := range steps {
			before := c.afterFailover(t)
			files := " -f " + objects + " -f " + lintFile(t, "policies.yaml", c.policyText())
			code, documents, stderr := runKith(t, strings.Fields("policy suggest "+step+files+" --flows "+records)...)
			if code != exitReady {
				t.Fatalf("seed %d: suggest %s: got exit code %d\n%s", seed, step, code, stderr)
			}
			if failure := c.apply(t, documents) + c.loosened(t, before); failure != "" {
				t.Fatalf("seed %d: suggest %s: %s\n%s%s", seed, step, failure, stderr, documents)
			}
			if code, report, _ := runKith(t, "policy", "lint", "--strict", "-f", objects, "-f", lintFile(t, "policies.yaml", c.policyText())); code != exitReady {
				t.Fatalf("seed %d: after suggest %s, lint reports\n%s%s", seed, step, report, c.policyText())
			}
		}
	}
}
