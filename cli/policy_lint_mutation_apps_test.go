package cli

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// mutationSource is an application with working policies. A connection has the form "FROM TO PORT/PROTOCOL", with the
// pod's port. An end is a workload, an IP or api-server, and a comma separates alternatives.
type mutationSource struct {
	name      string
	manifests []string
	// declared lists what the manifests other than policies declare: addresses and the DNS lookups that they need,
	// routes, webhooks, scrape targets, and roles on the API server.
	declared []string
	// undeclared lists the other connections that the application uses. Lint need not know them, but no edit may cut
	// them.
	undeclared []string
}

const outsideClient = "203.0.113.9"

func mutationSources(t *testing.T) []mutationSource {
	read := func(directory string, names ...string) (texts []string) {
		for _, name := range names {
			text, err := os.ReadFile(directory + name)
			if err != nil {
				t.Fatal(err)
			}
			texts = append(texts, string(text))
		}
		return texts
	}
	// policiesOf returns the here-document of a page that has the policy with a name.
	policiesOf := func(page, name string) string {
		for _, match := range regexp.MustCompile(`(?s)<<END\n(.*?)\nEND\n`).FindAllStringSubmatch(read("../docs/policy/", page)[0], -1) {
			if strings.Contains(match[1], "{name: "+name) {
				return match[1]
			}
		}
		t.Fatalf("%s has no policy %s", page, name)
		return ""
	}
	firstPolicies := strings.ReplaceAll(policiesOf("first-policy.md", "api-from-web"), "metadata: {", "metadata: {namespace: store, ")
	coreDNS := strings.NewReplacer("{{.CoreDNSImage}}", "coredns", "{{.DNS}}", "10.96.0.10").Replace(read("../e2e/cluster/files/", "addons.yaml")[0])
	const nodes, prometheus = "10.89.0.11,10.89.0.13", "monitoring/prometheus-server"
	return []mutationSource{{
		name:       "examples",
		manifests:  read("../examples/", "pods.yaml", "policies.yaml"),
		undeclared: []string{"shop/coffee shop/api 8080/TCP", "shop/coffee,shop/api kube-system/dns 53/UDP"},
	}, {
		name:       "first policy",
		manifests:  append(read("../examples/", "first-policy.yaml"), firstPolicies),
		undeclared: []string{"store/web store/api 8080/TCP"},
	}, {
		name:       "demo",
		manifests:  read("../e2e/demo/manifests/", "workloads.yaml", "api-allow.yaml", "allow-hello.yaml", "hello-from-shop.yaml"),
		undeclared: []string{"shop/coffee shop/api 8080/TCP", "default/curl,shop/coffee,shop/stock default/hello 8080/TCP"},
	}, {
		name:      "pictures",
		manifests: read("testdata/mutation/", "pictures.yaml"),
		declared: []string{
			"ingress/envoy shop/web 8080/TCP",
			"shop/web shop/catalog 3550/TCP",
			"shop/web shop/cart 7070/TCP",
			"shop/web shop/search,shop/orders 8080/TCP",
			"shop/cart data/redis 6379/TCP",
			"shop/catalog,shop/orders data/postgres 5432/TCP",
			"shop/orders 192.0.2.1 8080/TCP",
		},
	}, {
		name:      "tickets",
		manifests: read("testdata/mutation/", "tickets.yaml"),
		declared: []string{
			"ingress-nginx/ingress-nginx-controller tickets/frontend 3000/TCP",
			"tickets/frontend tickets/backend 8000/TCP",
			"monitoring/prometheus tickets/backend 9100/TCP",
			"tickets/backend,tickets/worker tickets/redis 6379/TCP",
			"tickets/backend,tickets/worker,tickets-data/backup tickets-data/postgres 5432/TCP",
			"tickets/backend 192.0.2.1 443/TCP",
			"tickets/worker 198.51.100.25 587/TCP",
			"tickets/worker monitoring/statsd 9125/UDP",
			"tickets/frontend,tickets/backend,tickets/worker,tickets-data/backup kube-system/coredns 53/UDP",
		},
	}, {
		name: "addons",
		manifests: slices.Concat(
			read("../e2e/internal/addons/testdata/", "metallb.yaml", "traefik.yaml", "prometheus.yaml", "metrics-server.yaml", "shop.yaml", "blog.yaml"),
			read("testdata/mutation/", "addons.yaml", "to-blog.yaml"), []string{coreDNS}),
		declared: []string{
			outsideClient + "," + nodes + " traefik/traefik 8000/TCP",
			outsideClient + "," + nodes + " traefik/traefik 8443/TCP",
			"traefik/traefik shop/web,blog/blog 8080/TCP",
			"traefik/traefik " + prometheus + " 9090/TCP",
			prometheus + " shop/web,blog/blog 9102/TCP",
			prometheus + " traefik/traefik," + nodes + " 9100/TCP",
			prometheus + " metallb-system/metallb-controller," + nodes + " 9120/TCP",
			"api-server metallb-system/metallb-controller 9443/TCP",
			"api-server kube-system/metrics-server 10250/TCP",
			prometheus + ",traefik/traefik,metallb-system/metallb-controller,kube-system/metrics-server,kube-system/coredns api-server 6443/TCP",
		},
		undeclared: []string{
			"shop/web shop/api 8080/TCP",
			"shop/web kube-system/coredns 53/UDP",
			prometheus + ",kube-system/metrics-server " + nodes + " 10250/TCP",
		},
	}}
}

// mutationApp is a loaded mutationSource. Its verdicts come from policy.Decide, and do not depend on lint.
type mutationApp struct {
	name             string
	policies, others []jsonObject
	othersText       string
	namespaces       []string
	cluster          policy.Cluster // with an unrelated pod ("stranger") in each namespace, which lint does not see
	addresses        map[string]netip.Addr
	readCache        map[string][]policy.Policy // by the text of the manifests

	declared, undeclared []namedFlow
	denied               []namedFlow // what the original policies deny
}

type namedFlow struct {
	policy.Flow
	text                       string
	fromNamespace, toNamespace string // empty if the end is no pod
}

func parseManifests(t *testing.T, texts ...string) (all []jsonObject) {
	for _, document := range strings.Split(strings.Join(texts, "\n---\n"), "\n---\n") {
		var o jsonObject
		if err := yaml.Unmarshal([]byte(document), &o); err != nil {
			t.Fatal(err)
		}
		if o["kind"] == "List" {
			all = append(all, objectsAt(o, "items")...)
		} else if o != nil {
			all = append(all, o)
		}
	}
	return all
}

func readManifestText(text string) (manifest.Manifests, error) {
	podCIDRs := []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}
	return manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(text), PodCIDRs: podCIDRs})
}

func loadMutationApp(t *testing.T, source mutationSource) *mutationApp {
	a := &mutationApp{name: source.name, readCache: map[string][]policy.Policy{}}
	a.addresses = map[string]netip.Addr{outsideClient: netip.MustParseAddr(outsideClient)}
	for _, o := range parseManifests(t, source.manifests...) {
		if o["kind"] == "NetworkPolicy" {
			a.policies = append(a.policies, o)
		} else {
			a.others = append(a.others, o)
		}
		if namespace, ok := objectAt(o, "metadata")["namespace"].(string); ok && !slices.Contains(a.namespaces, namespace) {
			a.namespaces = append(a.namespaces, namespace)
		}
	}
	a.othersText = joinManifests(a.others)
	text := a.othersText + joinManifests(a.policies)
	for _, namespace := range append([]string{"foreign"}, a.namespaces...) {
		text += lintObject("v1", "Pod", namespace+"/stranger", "")
	}
	read, err := readManifestText(text)
	if err != nil {
		t.Fatalf("%s: %v", a.name, err)
	}
	a.cluster = read.Cluster
	a.addresses["api-server"] = read.Cluster.APIServer[0].Addr()
	for _, end := range read.Endpoints {
		a.addresses[end.Name] = end.Addresses[0]
	}
	a.declared = a.parseFlows(t, source.declared...)
	a.undeclared = a.parseFlows(t, source.undeclared...)
	for _, f := range slices.Concat(a.declared, a.undeclared) {
		if !policy.Decide(a.cluster, f.Flow).Allowed {
			t.Fatalf("%s: got a denial of %s, want working policies", a.name, f.text)
		}
	}
	a.denied = slices.DeleteFunc(a.allFlows(t), func(f namedFlow) bool { return policy.Decide(a.cluster, f.Flow).Allowed })
	return a
}

// parseFlows expands connections in the notation of mutationSource, and adds their IPs to the application's ends.
func (a *mutationApp) parseFlows(t *testing.T, connections ...string) (all []namedFlow) {
	address := func(end string) netip.Addr {
		if ip, err := netip.ParseAddr(end); err == nil {
			a.addresses[end] = ip
		}
		if !a.addresses[end].IsValid() {
			t.Fatalf("%s has no workload %s", a.name, end)
		}
		return a.addresses[end]
	}
	namespace := func(end string) string { return end[:max(strings.Index(end, "/"), 0)] }
	protocols := map[string]identity.Protocol{"TCP": identity.TCP, "UDP": identity.UDP}
	for _, text := range connections {
		var sources, destinations, protocol string
		var port uint16
		if _, err := fmt.Sscanf(text, "%s %s %d/%s", &sources, &destinations, &port, &protocol); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		for from := range strings.SplitSeq(sources, ",") {
			for to := range strings.SplitSeq(destinations, ",") {
				flow := policy.Flow{Source: address(from), Destination: address(to), Protocol: protocols[protocol], Port: port}
				all = append(all, namedFlow{flow, fmt.Sprintf("%s %s %d/%s", from, to, port, protocol), namespace(from), namespace(to)})
			}
		}
	}
	return all
}

// allFlows returns the flows from each end to the ports of each other end. A workload has its container ports and the
// ports of its connections. An unrelated pod and the outside client listen on all of those ports.
func (a *mutationApp) allFlows(t *testing.T) (all []namedFlow) {
	ports := map[string][]string{}
	add := func(end, port string) {
		for _, key := range []string{end, outsideClient} {
			if !slices.Contains(ports[key], port) {
				ports[key] = append(ports[key], port)
			}
		}
	}
	for _, f := range slices.Concat(a.declared, a.undeclared) {
		add(strings.Fields(f.text)[1], strings.Fields(f.text)[2])
	}
	for _, w := range a.workloads() {
		for _, port := range w.ports {
			protocol, isSet := port["protocol"]
			if !isSet {
				protocol = "TCP"
			}
			add(w.Namespace+"/"+w.Name, fmt.Sprint(port["containerPort"], "/", protocol))
		}
	}
	ends := slices.Sorted(maps.Keys(a.addresses))
	for _, to := range ends {
		if strings.HasSuffix(to, "/stranger") {
			ports[to] = ports[outsideClient]
		}
		for _, port := range ports[to] {
			all = append(all, a.parseFlows(t, strings.Join(ends, ",")+" "+to+" "+port)...)
		}
	}
	return all
}

type mutationWorkload struct {
	lint.Object
	labels jsonObject
	ports  []jsonObject
}

func (a *mutationApp) workloads() (all []mutationWorkload) {
	for _, o := range a.others {
		for _, pod := range []jsonObject{o, objectAt(o, "spec", "template"), objectAt(o, "spec", "jobTemplate", "spec", "template")} {
			containers := objectsAt(objectAt(pod, "spec"), "containers")
			if len(containers) == 0 && pod["kind"] != "Pod" {
				continue
			}
			w := mutationWorkload{Object: identifyManifest(o), labels: objectAt(pod, "metadata", "labels")}
			for _, container := range containers {
				w.ports = append(w.ports, objectsAt(container, "ports")...)
			}
			all = append(all, w)
		}
	}
	return all
}

// policiesByNamespace holds NetworkPolicies, which affect only the pods of their own namespace.
type policiesByNamespace map[string][]policy.Policy

// readPolicies returns what the reader makes of the policies. It reuses the results for unchanged namespaces.
func (a *mutationApp) readPolicies(policies []jsonObject) (policiesByNamespace, error) {
	texts := map[string]string{}
	for _, p := range policies {
		texts[identifyManifest(p).Namespace] += joinManifests([]jsonObject{p})
	}
	all := policiesByNamespace{}
	for namespace, text := range texts {
		if a.readCache[text] == nil {
			read, err := readManifestText(text)
			if err != nil {
				return nil, err
			}
			a.readCache[text] = read.Cluster.Policies
		}
		all[namespace] = a.readCache[text]
	}
	return all, nil
}

func (a *mutationApp) allows(policies policiesByNamespace, f namedFlow) bool {
	c := a.cluster
	c.Policies = policies[f.fromNamespace]
	if f.toNamespace != f.fromNamespace {
		c.Policies = slices.Concat(c.Policies, policies[f.toNamespace])
	}
	return policy.Decide(c, f.Flow).Allowed
}

// classify returns a mutant's class, and a flow that shows it. The class is empty if the reader rejects the mutant, or
// if the mutant neither closes a declared connection nor opens traffic.
func (a *mutationApp) classify(m mutant) (class, evidence string) {
	policies, err := a.readPolicies(m.policies)
	if err != nil {
		return "", ""
	}
	for _, f := range a.declared {
		if !a.allows(policies, f) {
			return closingMutants, "closes " + f.text
		}
	}
	for _, f := range a.denied {
		isAffected := slices.Contains(m.namespaces, f.fromNamespace) || slices.Contains(m.namespaces, f.toNamespace)
		if isAffected && a.allows(policies, f) {
			return openingMutants, "opens " + f.text
		}
	}
	return "", ""
}

func (a *mutationApp) lint(t *testing.T, policies []jsonObject) []lint.Finding {
	return lintFindings(t, a.othersText+joinManifests(policies))
}
