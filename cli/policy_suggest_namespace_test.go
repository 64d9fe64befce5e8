package cli

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// suggestCase runs `kith policy suggest` on a small cluster, and evaluates connections with its result.
type suggestCase struct {
	name string
	// pods are "NAMESPACE/NAME LABELS". A name that ends in -0 or -1 belongs to a StatefulSet. A pod that starts with
	// + is created after the command.
	pods    []string
	objects string
	applied string // policies that the command may overwrite
	// recorded are "FROM>TO:PORT", with pods or IPs, and optionally " once", " denied" or " denied at ingress".
	recorded []string
	// steps are the arguments of each command. The results of all but the last are applied before the next.
	steps []string
	code  int
	// output must be in the last command's output, and connections must work afterward. A leading ! negates an entry.
	output, connections []string
}

func (c suggestCase) endpoint(name string) flow.Endpoint {
	for i, line := range c.pods {
		key, text, _ := strings.Cut(strings.TrimPrefix(line, "+"), " ")
		if key != name {
			continue
		}
		owner := &flow.Owner{Node: fmt.Sprint("n", 1+i%2)}
		owner.Namespace, owner.Pod, _ = strings.Cut(key, "/")
		owner.Labels, _ = labels.ConvertSelectorToLabelsMap(text)
		if strings.HasSuffix(key, "-0") || strings.HasSuffix(key, "-1") {
			owner.Labels["statefulset.kubernetes.io/pod-name"] = owner.Pod
		}
		return flow.Endpoint{Address: netip.MustParseAddr(fmt.Sprintf("10.244.%d.%d", 1+i%2, 10+2*i)), Owner: owner}
	}
	return flow.Endpoint{Address: netip.MustParseAddr(name)}
}

func (c suggestCase) podManifests(lines []string) (text string) {
	for _, line := range lines {
		name, _, _ := strings.Cut(strings.TrimPrefix(line, "+"), " ")
		p := c.endpoint(name)
		podLabels, _ := json.Marshal(p.Labels)
		text += lintObject("v1", "Pod", name+", labels: "+string(podLabels), fmt.Sprintf("spec: {nodeName: %s}, status: {podIPs: [{ip: %s}]}", p.Node, p.Address))
	}
	return text
}

func (c suggestCase) record(text string) flow.Record {
	ends, option, _ := strings.Cut(text, " ")
	from, to, _ := strings.Cut(ends, ">")
	to, port, _ := strings.Cut(to, ":")
	r := flow.Record{Time: time.Unix(1e9, 0), Node: "n1", Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Count: 5, Source: c.endpoint(from), Destination: c.endpoint(to)}
	r.Destination.Port = netip.MustParseAddrPort("0.0.0.0:" + port).Port()
	r.Destination.APIServer = port == "6443"
	switch option {
	case "once":
		r.Count = 1
	case "denied":
		r.Verdict = flow.Denied
	case "denied at ingress":
		r.Verdict, r.Direction = flow.Denied, flow.Ingress
	}
	return r
}

func (c suggestCase) run(t *testing.T) {
	var records []byte
	for _, text := range c.recorded {
		line, _ := json.Marshal(c.record(text))
		records = append(append(records, line...), '\n')
	}
	present := slices.DeleteFunc(slices.Clone(c.pods), func(line string) bool { return strings.HasPrefix(line, "+") })
	applied := stepsCluster{policies: map[policy.Name]string{}}
	applied.apply(t, c.applied)
	for i, step := range c.steps {
		objects := lintFile(t, "all.yaml", nodeManifests(2)+c.podManifests(present)+c.objects+applied.policyText())
		args := "policy suggest " + step + " -f " + objects + " --flows " + lintFile(t, "flows.json", string(records))
		_, documents, _ := runKith(t, strings.Fields(args)...)
		if i == len(c.steps)-1 {
			checkOutput(t, args, c.code, c.output...)
		}
		applied.apply(t, documents)
	}
	c.checkConnections(t, c.objects+applied.policyText(), c.connections...)
}

const byNamespace = "shop --by namespace"

// withShop returns the pods that most cases have, and further ones.
func withShop(more ...string) []string {
	return append([]string{"shop/web app=web", "shop/db app=db", "den/thief app=thief", "ops/backup app=backup", "ops/other app=other", "+shop/new app=new"}, more...)
}

var onlyWeb = lintPolicy("chart", "podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]")

func TestPoliciesByNamespace(t *testing.T) {
	shop := withShop()
	baseline := func(rules string) string {
		return "---\n{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: base}, " +
			"spec: {tier: Baseline, priority: 1, subject: {namespaces: {}}, " + rules + "}}\n"
	}
	var targets, scrapes []string
	for i := range 11 {
		targets = append(targets, fmt.Sprintf("shop/app%d app=app%[1]d", i))
		scrapes = append(scrapes, fmt.Sprintf("ops/backup>shop/app%d:%d", i, 2000+700*i))
	}
	for _, c := range []suggestCase{{
		name: "everything inside, and the border by namespace and port", pods: withShop("kube-system/coredns k8s-app=kube-dns"),
		recorded: []string{"ops/backup>shop/db:5432", "shop/web>203.0.113.7:443", "shop/web>shop/db:22 once", "ops/other>shop/web:5432 once"},
		steps:    []string{byNamespace}, output: []string{"Rules that go beyond the recording: 5", "!Recorded but not allowed", "!gains little"},
		connections: []string{
			"shop/new>shop/db:1", "ops/other>shop/new:5432", "shop/new>203.0.113.7:443", "shop/new>kube-system/coredns:53",
			"!ops/backup>shop/db:22", "!den/thief>shop/db:5432", "!shop/web>203.0.113.8:443", "!shop/web>den/thief:80",
		},
	}, {
		name: "pods without labels", pods: withShop("shop/bare ", "ops/bare "), recorded: []string{"ops/bare>shop/bare:80", "shop/bare>203.0.113.7:443"},
		steps: []string{byNamespace}, connections: []string{"ops/bare>shop/bare:80", "shop/bare>203.0.113.7:443", "!den/thief>shop/bare:80"},
	}, {
		name: "a stricter policy stays in force, in its direction", pods: shop, objects: onlyWeb, recorded: []string{"ops/backup>shop/web:80", "shop/web>shop/db:5432"},
		steps: []string{byNamespace}, output: []string{"except those with their own policy: chart", "operator: NotIn"},
		connections: []string{"shop/web>shop/db:5432", "shop/db>shop/new:80", "!shop/new>shop/db:5432", "!ops/backup>shop/db:80", "!shop/db>den/thief:80"},
	}, {
		name: "a stricter policy whose pods start later", pods: withShop("+shop/nightly job=nightly"), recorded: []string{"203.0.113.0>shop/web:80"},
		objects: lintPolicy("nightly", "podSelector: {matchExpressions: [{key: job, operator: Exists}]}, policyTypes: [Ingress]"),
		steps:   []string{byNamespace + " --allow-gaps"}, connections: []string{"shop/web>shop/new:80", "!shop/web>shop/nightly:80"},
	}, {
		name: "no single label separates a stricter workload", recorded: []string{"172.16.0.9>shop/b:80", "172.16.0.9>shop/c:80"},
		pods:    []string{"shop/a app=x,tier=1", "shop/b app=x,tier=2", "shop/c app=y,tier=1"},
		objects: lintPolicy("a", "podSelector: {matchLabels: {app: x, tier: '1'}}, policyTypes: [Ingress]"),
		steps:   []string{byNamespace}, code: exitDifferent, output: []string{"Undecided: shop/b stays open for ingress"},
		connections: []string{"shop/c>shop/b:22", "172.16.0.9>shop/b:80", "172.16.0.9>shop/c:80", "!shop/c>shop/a:80"},
	}, {
		name: "a default deny stays in force", pods: shop, recorded: []string{"shop/web>shop/db:5432"},
		objects: onlyWeb + lintPolicy("deny", "podSelector: {}, policyTypes: [Ingress]"),
		steps:   []string{byNamespace + " --ingress"}, output: []string{"because shop/deny applies to all of its pods", "!kind: NetworkPolicy"},
	}, {
		name: "a Baseline denial of pods stays in force", pods: shop, recorded: []string{"shop/web>shop/db:5432"},
		objects: baseline("ingress: [{action: Deny, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: new}}}}]}]"),
		steps:   []string{byNamespace}, code: exitDifferent, output: []string{"Baseline policy base"}, connections: []string{"!shop/new>shop/db:5432"},
	}, {
		name: "a Baseline denial of an outside network is no obstacle", pods: shop, recorded: []string{"shop/web>shop/db:5432"},
		objects: baseline("egress: [{action: Deny, to: [{networks: [198.51.100.0/24]}]}]"),
		steps:   []string{byNamespace}, connections: []string{"shop/new>shop/db:5432", "!shop/web>den/thief:80"},
	}, {
		name: "an ingress controller reaches a temporary pod", pods: withShop("kube-system/traefik app=traefik", "kube-system/other app=other"),
		recorded: []string{"kube-system/traefik>shop/web:80"}, steps: []string{"-A --by namespace"},
		connections: []string{"kube-system/traefik>shop/new:8089", "!kube-system/other>shop/web:80", "!kube-system/traefik>ops/backup:80"},
	}, {
		name: "a backend with its own policy has a solver too", pods: withShop("edge/traefik app=traefik"), recorded: []string{"edge/traefik>shop/web:80"},
		objects: lintPolicy("chart", "podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 80}]}]"),
		steps:   []string{byNamespace}, connections: []string{"edge/traefik>shop/new:8089", "!edge/traefik>shop/web:8089"},
	}, {
		name: "an ingress controller that is only a client", pods: withShop("edge/traefik app=traefik"), recorded: []string{"edge/traefik>shop/web:80", "edge/traefik>ops/other:4317"},
		objects: lintObject("v1", "Service", "web", "spec: {selector: {app: web}, ports: [{port: 80}]}") +
			lintObject("v1", "Service", "ops/traces", "spec: {selector: {app: other}, ports: [{port: 4317}]}") +
			lintObject("networking.k8s.io/v1", "Ingress", "web", "spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}"),
		steps: []string{"-A --by namespace"}, connections: []string{"edge/traefik>shop/new:8089", "edge/traefik>ops/other:4317", "!edge/traefik>ops/backup:22"},
	}, {
		name: "a namespace without pods", pods: shop, objects: "---\n{apiVersion: v1, kind: Namespace, metadata: {name: idle}}\n", recorded: []string{"shop/web>shop/db:5432"},
		steps: []string{"-A --by namespace --egress"}, output: []string{"no pod on the pod network: idle\n"},
	}, {
		name: "no recorded traffic", pods: shop, recorded: []string{"ops/backup>ops/other:80"}, steps: []string{byNamespace}, code: exitUsage, output: []string{"!kind:"},
	}, {
		name: "a stricter policy in audit mode", pods: shop, objects: strings.Replace(onlyWeb, "name: chart", "name: chart, annotations: {kith.network/mode: audit}", 1),
		recorded: []string{"shop/web>shop/db:5432"}, steps: []string{byNamespace}, output: []string{"shop/chart is in audit mode"},
	}, {
		name: "the ports of many servers are no range", pods: withShop(targets...), recorded: scrapes,
		steps: []string{byNamespace}, connections: []string{"ops/backup>shop/db:2000", "!ops/backup>shop/db:5432"},
	}, {
		name: "everything in one namespace", pods: []string{"default/a app=a", "default/b app=b", "default/c app=c"}, recorded: []string{"default/a>default/b:80"},
		steps: []string{"-A --by namespace"}, output: []string{"gains little for default"},
	}, {
		name: "a workload as the target", pods: shop, steps: []string{"shop/db --by namespace"}, code: exitUsage, output: []string{"name only the namespace shop"},
	}, {
		name: "an unknown unit", steps: []string{"shop --by pod"}, code: exitUsage, output: []string{"use workload or namespace"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestPoliciesByNamespaceAreRepairedAndTightened(t *testing.T) {
	shop := withShop()
	marked := func(name, spec string) string {
		return lintPolicy("shop/"+name+", labels: {kith.network/suggested-by: namespace}", spec)
	}
	for _, c := range []suggestCase{{
		name: "a repair does not isolate the other direction", pods: shop, recorded: []string{"shop/web>shop/db:5432", "ops/backup>shop/db:5432 denied"},
		steps:       []string{byNamespace + " --ingress", byNamespace + " --denied", "shop --denied"},
		connections: []string{"ops/backup>shop/db:5432", "shop/web>203.0.113.7:443"},
	}, {
		name: "tightening keeps DNS, and warns of an operator's database", pods: withShop("+kube-system/coredns k8s-app=kube-dns", "shop/pg-2 cluster=pg"),
		recorded: []string{"shop/web>shop/pg-2:5432"}, steps: []string{byNamespace, "shop"}, output: []string{"shop/pg has no StatefulSet"},
		connections: []string{"shop/web>kube-system/coredns:53"},
	}, {
		name: "a repair adds only the denied port", pods: shop, recorded: []string{"ops/backup>shop/db:5432", "den/thief>shop/web:80 denied"},
		steps: []string{byNamespace, byNamespace + " --denied"}, output: []string{"name: namespace-ingress-extra", "Policies: 1,"},
		connections: []string{"den/thief>shop/web:80", "ops/backup>shop/db:5432", "!den/thief>shop/db:5432"},
	}, {
		name: "a named direction is isolated with its denied connections", pods: shop, recorded: []string{"shop/web>shop/db:5432", "shop/web>203.0.113.7:443 denied"},
		steps: []string{byNamespace + " --ingress", byNamespace + " --egress --denied"}, connections: []string{"shop/web>203.0.113.7:443", "!shop/web>den/thief:80"},
	}, {
		name: "a repair of all namespaces isolates no further one", pods: shop, recorded: []string{"shop/web>shop/db:5432", "ops/backup>shop/db:5432 denied"},
		steps: []string{byNamespace + " --ingress", "-A --by namespace --denied"}, output: []string{"isolates nothing new"},
		connections: []string{"ops/backup>shop/db:5432", "ops/backup>203.0.113.7:443", "den/thief>ops/backup:80"},
	}, {
		name: "a repair keeps an exclusion", pods: shop, recorded: []string{"shop/web>shop/db:5432", "ops/backup>shop/db:5432 denied"},
		applied: marked("namespace-ingress", "podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [web]}]}, ingress: [{from: [{podSelector: {}}]}]"),
		steps:   []string{byNamespace + " --denied"}, connections: []string{"ops/backup>shop/db:5432", "den/thief>shop/web:80"},
	}, {
		name: "tightening keeps a silent DNS server and an idle front end", pods: withShop("kube-system/coredns k8s-app=kube-dns", "kube-system/metrics app=metrics", "+shop/idle app=idle"),
		recorded: []string{"shop/web>kube-system/metrics:443", "shop/web>shop/db:5432"}, steps: []string{"-A --by namespace --ingress", "-A --ingress"},
		applied:     marked("idle-external", "podSelector: {matchLabels: {app: idle}}, ingress: [{from: [{ipBlock: {cidr: 172.16.0.0/24}}]}]"),
		output:      []string{"den keeps its policies by namespace", "shop/idle-external stays as it is"},
		connections: []string{"shop/web>kube-system/coredns:53", "172.16.0.9>shop/idle:80", "!shop/web>shop/idle:80"},
	}, {
		name: "a repair leaves a stricter workload alone", pods: shop, objects: onlyWeb, recorded: []string{"ops/backup>shop/web:80", "ops/backup>shop/db:5432 denied"},
		steps: []string{byNamespace + " --denied"}, code: exitDifferent, output: []string{"the client with --from"}, connections: []string{"!ops/backup>shop/db:5432"},
	}, {
		name: "a repair by workload does not tighten", pods: shop, recorded: []string{"shop/web>shop/db:5432", "ops/backup>shop/db:5432 denied"},
		steps: []string{byNamespace, "shop --denied"}, output: []string{"!default deny", "keeps the policies by namespace"}, connections: []string{"ops/backup>shop/db:5432", "shop/new>shop/db:22"},
	}, {
		name: "tightening replaces repairs too", pods: shop, recorded: []string{"shop/web>shop/db:5432", "ops/backup>shop/db:5432 denied"},
		steps: []string{byNamespace, byNamespace + " --denied", "shop"}, output: []string{"a default deny replaces", "spec.ingress[1] of shop/namespace-ingress-extra has a peer", "!of shop/namespace-egress has"},
		connections: []string{"shop/web>shop/db:5432", "!shop/new>shop/db:5432", "!ops/other>shop/db:5432", "!shop/new>shop/web:80"},
	}, {
		name: "tightening keeps an edited network, and names an added port", pods: shop, recorded: []string{"172.16.0.9>shop/web:80", "ops/backup>shop/db:5432"},
		applied: marked("web-external", "podSelector: {matchLabels: {app: web}}, ingress: [{from: [{ipBlock: {cidr: 172.16.0.0/24}}], ports: [{protocol: TCP}]}]") +
			marked("namespace-ingress", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}, {from: [{namespaceSelector: {}}], ports: [{port: 5432}, {port: 8008}]}]"),
		steps: []string{"shop"}, output: []string{"spec.ingress[1] of shop/namespace-ingress has a peer or port", "!/32"},
		connections: []string{"172.16.0.10>shop/web:81", "!172.16.0.9>shop/db:80", "!ops/other>shop/db:5432"},
	}, {
		name: "tightening needs traffic", pods: shop, recorded: []string{"shop/web>shop/db:5432 once"},
		steps: []string{byNamespace, "shop"}, code: exitUsage, connections: []string{"shop/web>shop/db:5432"},
	}, {
		name: "tightening one direction keeps the other", pods: shop, recorded: []string{"shop/web>shop/db:5432"},
		steps: []string{byNamespace, "shop --ingress"}, output: []string{"!namespace-egress"}, connections: []string{"shop/web>shop/db:5432", "!shop/new>shop/db:5432"},
	}, {
		name: "tightening does not open a private DNS server", pods: shop, recorded: []string{"shop/web>shop/db:53", "ops/backup>shop/db:53"},
		steps: []string{byNamespace, "shop"}, connections: []string{"shop/web>shop/db:53", "ops/backup>shop/db:53", "!den/thief>shop/db:53"},
	}, {
		name: "one workload cannot be tightened", pods: shop, recorded: []string{"shop/web>shop/db:5432"},
		steps: []string{byNamespace, "shop/db"}, output: []string{"name the namespace instead"}, connections: []string{"shop/new>shop/db:22"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestPoliciesByNamespaceFromATeamsHistory(t *testing.T) {
	h := shopHistory()
	user := " --kubeconfig " + startTenantCluster(t, &h)
	suggested := checkOutput(t, "policy suggest shop --by namespace"+user, exitReady,
		"name: namespace-ingress", "name: namespace-egress", "name: web-external", "k8s-app: kube-dns", "port: 9090", "!port: metrics", "!gains little")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested)+user, exitReady)
}
