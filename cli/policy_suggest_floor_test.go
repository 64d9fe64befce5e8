package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy"
)

const stepOne = "-A --by namespace --ingress --node-cidr 192.168.0.0/24,fd00:168::/64"

func baselinePolicy(metadata string, priority int, rules string) string {
	return fmt.Sprintf("---\n{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: %s}, "+
		"spec: {tier: Baseline, priority: %d, subject: {namespaces: {}}, ingress: [%s]}}\n", metadata, priority, rules)
}

// floorWithOperator returns a floor that admits the pod ops/backup to every namespace.
func floorWithOperator() string {
	const marked = ", labels: {kith.network/suggested-by: namespace}"
	return baselinePolicy("cluster-clients"+marked, 980, "{action: Accept, from: [{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ops}}, podSelector: {matchLabels: {app: backup}}}}]}") +
		baselinePolicy("isolate-namespaces"+marked, 1000, "{action: Accept, from: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]}, {action: Deny, from: [{namespaces: {}}]}")
}

func TestFloorIsolatesLaterNamespaces(t *testing.T) {
	const serviceLB = "svccontroller.k3s.cattle.io/svcnamespace=shop,svccontroller.k3s.cattle.io/svcname="
	later := func(more ...string) []string {
		return withShop(append(more, "+later/a app=a", "+later/b app=b", "+other/a app=a")...)
	}
	recorded := []string{"ops/backup>shop/db:5432"}
	for _, c := range []suggestCase{{
		name: "own pods, DNS and outside clients pass", pods: later("kube-system/coredns k8s-app=coredns"), recorded: recorded,
		steps: []string{stepOne}, output: []string{"name: other-namespaces\n", "only a cluster can show their permissions", "!stay open"},
		connections: []string{"later/a>later/b:1", "later/a>kube-system/coredns:53", "172.16.0.9>later/a:80", "!other/a>later/a:80", "!ops/backup>later/a:5432", "!later/a>shop/db:5432"},
	}, {
		name: "only shared clients reach every namespace", recorded: []string{"edge/traefik>shop/web:80", "team/prometheus>shop/web:9090", "team/nginx>team/prometheus:80"},
		pods: later("edge/traefik app=traefik", "team/prometheus app=prometheus", "team/nginx app=ingress-nginx", "kube-system/relay k8s-app=konnectivity-agent",
			"den/relay k8s-app=konnectivity-agent", "+den/traefik app=traefik"),
		steps: []string{stepOne}, connections: []string{
			"edge/traefik>later/a:80", "kube-system/relay>later/a:443", "!den/traefik>later/a:80", "!den/relay>later/a:443", "!team/prometheus>later/a:9090", "!team/nginx>later/a:80",
		},
	}, {
		name: "ServiceLB forwards the clients of current and later Services", recorded: recorded,
		pods:  later("kube-system/svclb "+serviceLB+"web", "kube-system/other app=other", "+kube-system/svclb-later "+serviceLB+"a"),
		steps: []string{stepOne}, connections: []string{
			"172.16.0.9>kube-system/svclb:443", "172.16.0.9>kube-system/svclb-later:80", "kube-system/svclb-later>later/a:80",
			"!172.16.0.9>kube-system/other:443", "!den/thief>kube-system/svclb:443", "!kube-system/other>later/a:80",
		},
	}, {
		name: "a second run adds nothing", pods: later("edge/traefik app=traefik", "kube-system/svclb "+serviceLB+"web"), recorded: []string{"edge/traefik>shop/web:80"},
		steps: []string{stepOne, stepOne}, output: []string{"No new policies are needed"},
	}, {
		name: "a second run keeps the floor's clients", pods: withShop(), applied: floorWithOperator(), recorded: []string{"ops/backup>shop/db:5432"},
		steps: []string{stepOne}, output: []string{"!isolate-namespaces"}, connections: []string{"ops/backup>shop/new:1", "!ops/other>shop/db:5432", "!172.16.0.9>shop/db:5432"},
	}, {
		name: "one namespace gets no floor", pods: later(), recorded: recorded, steps: []string{byNamespace}, output: []string{"!floor"}, connections: []string{"other/a>later/a:80"},
	}, {
		name: "some pods get no floor", pods: later(), recorded: recorded, steps: []string{stepOne + " -l app=db"}, code: exitUsage, output: []string{"!kind:"},
	}, {
		name: "egress gets no floor", pods: later(), recorded: recorded, steps: []string{"-A --by namespace --egress"}, output: []string{"!ClusterNetworkPolicy"},
	}, {
		name: "other plugins get no floor", pods: later(), recorded: recorded, steps: []string{stepOne + " --addresses"}, output: []string{"there is no floor", "!kith.network/peer"},
	}, {
		name: "the floor overrides no other Baseline denial", pods: later(), recorded: []string{"172.16.0.9>shop/web:80"},
		objects: baselinePolicy("zero-trust", 1000, "{action: Deny, from: [{namespaces: {}}]}"),
		steps:   []string{stepOne}, code: exitDifferent, output: []string{"give that policy a priority below 980"}, connections: []string{"!later/a>later/b:80"},
	}, {
		name: "the floor cuts no client of a namespace in audit mode", pods: later(), recorded: recorded,
		objects: "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {kith.network/mode: audit}}}\n",
		steps:   []string{stepOne}, code: exitDifferent, output: []string{"the floor leaves out shop"}, connections: []string{"ops/backup>shop/db:5432", "!other/a>later/a:80"},
	}, {
		name: "the floor cuts no client of a pod that gets no policy", recorded: []string{"ops/backup>mixed/b:80"},
		pods:    later("mixed/a app=x,tier=1", "mixed/b app=x,tier=2", "mixed/c app=y,tier=1"),
		objects: lintPolicy("mixed/a", "podSelector: {matchLabels: {app: x, tier: '1'}}, policyTypes: [Ingress]"),
		steps:   []string{stepOne}, code: exitDifferent, output: []string{"the floor leaves out mixed"}, connections: []string{"ops/backup>mixed/b:80", "!other/a>later/a:80"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestRepairAdmitsOnlyItsClientAndCutsNothing(t *testing.T) {
	pods := withShop("front/app app=app", "front/neighbor app=neighbor")
	denied := []string{"front/app>shop/db:5432 denied", "den/thief>shop/db:5432 denied", "front/neighbor>shop/db:5432 denied", "ops/backup>shop/db:8000"}
	keptByFloor := []string{"shop/new>shop/db:1", "ops/backup>shop/db:1", "172.16.0.9>shop/db:80", "shop/db>203.0.113.7:443", "!ops/other>shop/db:8000"}
	onlyApp := []string{"front/app>shop/db:5432", "!front/app>shop/db:22", "!front/neighbor>shop/db:5432", "!den/thief>shop/db:5432"}
	for _, c := range []suggestCase{{
		name: "all clients under the floor", pods: pods, applied: floorWithOperator(), recorded: denied, steps: []string{"-A --by namespace --denied"},
		output: []string{"name: namespace-ingress\n", "Policies: 1,"}, connections: append(keptByFloor, "den/thief>shop/db:5432"),
	}, {
		name: "a workload under the floor", pods: pods, applied: floorWithOperator(), recorded: denied, steps: []string{byNamespace + " --denied --from front/app"},
		output: []string{"den/thief → shop/db 5432/TCP"}, connections: append(keptByFloor, onlyApp...),
	}, {
		name: "by workload under the floor", pods: pods, applied: floorWithOperator(), recorded: denied, steps: []string{"shop --denied --from front/app"},
		output: []string{"Policies: 1,"}, connections: append(keptByFloor, onlyApp...),
	}, {
		name: "a namespace", pods: pods, recorded: denied, steps: []string{byNamespace + " --ingress", byNamespace + " --denied --from front"},
		connections: []string{"front/neighbor>shop/web:5432", "!den/thief>shop/db:5432"},
	}, {
		name: "two clients of a workload with its own policy", pods: pods, applied: floorWithOperator() + onlyWeb, recorded: denied,
		steps:       []string{byNamespace + " --denied --from ops --from front/app"},
		connections: append(onlyApp, "ops/backup>shop/db:8000", "shop/web>shop/db:1", "!shop/new>shop/db:1", "!front/app>shop/web:5432", "shop/db>203.0.113.7:443"),
	}, {
		name: "an IP", pods: pods, recorded: append(denied, "172.16.0.9>shop/web:80 denied", "172.16.0.8>shop/web:80 denied"),
		steps: []string{byNamespace + " --ingress", byNamespace + " --denied --from 172.16.0.9"}, connections: []string{"172.16.0.9>shop/web:80", "!172.16.0.8>shop/web:80", "!front/app>shop/db:5432"},
	}, {
		name: "a stranger that was recorded before the isolation", pods: pods, applied: floorWithOperator(), recorded: []string{"front/app>shop/db:5432 denied", "den/thief>shop/db:5432"},
		steps: []string{byNamespace + " --denied --from front/app"}, connections: onlyApp,
	}, {
		name: "a stricter Baseline policy stays in force", pods: pods, recorded: denied,
		applied: floorWithOperator() + baselinePolicy("no-ssh", 1, "{action: Deny, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 22}}}]}"),
		steps:   []string{"shop --denied --from front/app"}, code: exitDifferent, connections: []string{"!shop/web>shop/db:22", "shop/web>shop/db:5432"},
	}, {
		name: "a pod's IP", pods: pods, recorded: denied, steps: []string{"shop --denied --from 10.244.1.22"}, code: exitUsage, output: []string{"name the pod's workload"},
	}, {
		name: "a client without labels", pods: withShop("front/app ", "front/neighbor app=neighbor"), applied: floorWithOperator(), recorded: denied,
		steps: []string{byNamespace + " --denied --from front/app"}, code: exitDifferent, output: []string{"its rule admits its whole namespace"},
	}, {
		name: "an unknown client", pods: pods, recorded: denied, steps: []string{"shop --denied --from front/none"}, code: exitUsage, output: []string{"--from front/none: "},
	}, {
		name: "without --denied", steps: []string{"shop --from front/app"}, code: exitUsage, output: []string{"add --denied"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestRepairOfPodsOutsideTheNamespacesPolicy(t *testing.T) {
	const repair = " --denied --from front/app"
	primary := lintPolicy("primary", "podSelector: {matchLabels: {role: primary}}, policyTypes: [Ingress, Egress]")
	notReplicas := lintPolicy("others", "podSelector: {matchExpressions: [{key: role, operator: NotIn, values: [replica]}]}, policyTypes: [Ingress]")
	withoutDB := lintPolicy("shop/namespace-ingress, labels: {kith.network/suggested-by: namespace}",
		"podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [db]}]}, ingress: [{from: [{podSelector: {}}]}]")
	toPrimary := []string{"front/app>shop/pg-0:5432 denied", "ops/backup>shop/pg-1:5432"}
	onlyPrimary := []string{"front/app>shop/pg-0:5432", "shop/web>shop/pg-1:1", "ops/backup>shop/pg-1:1", "!ops/backup>shop/pg-0:5432", "!shop/web>shop/pg-0:5432"}
	toDB := []string{"front/app>shop/db:5432 denied", "shop/web>shop/db:5432"}
	for _, c := range []suggestCase{{
		name: "an isolated primary", applied: primary, recorded: toPrimary, steps: []string{byNamespace + repair}, connections: onlyPrimary,
	}, {
		name: "all pods but the replicas", applied: notReplicas, recorded: toPrimary, steps: []string{"shop" + repair}, connections: onlyPrimary,
	}, {
		name: "a primary under the floor", applied: floorWithOperator() + primary, recorded: toPrimary, steps: []string{byNamespace + repair}, connections: onlyPrimary,
	}, {
		name: "the same by workload", applied: floorWithOperator() + primary, recorded: toPrimary, steps: []string{"shop" + repair}, connections: onlyPrimary,
	}, {
		name: "the same for all clients at ingress", applied: floorWithOperator() + primary, recorded: toPrimary, steps: []string{"shop --denied --ingress"}, connections: onlyPrimary,
	}, {
		name: "a denial at the former primary", applied: primary, steps: []string{"shop" + repair}, connections: append(onlyPrimary, "!den/thief>shop/pg-0:5432"),
		recorded: []string{"front/app>shop/pg-1:5432 denied at ingress", "den/thief>shop/pg-1:5432 denied at ingress", "den/thief>shop/pg-1:5432", "ops/backup>shop/pg-1:5432"},
	}, {
		name: "the former primary's egress", applied: primary, recorded: []string{"shop/pg-1>ops/backup:80 denied", "shop/pg-1>den/thief:80"},
		steps: []string{"shop --denied --from shop/pg"}, connections: []string{"shop/pg-0>ops/backup:80", "shop/pg-1>203.0.113.7:443", "!shop/pg-0>den/thief:80"},
	}, {
		name: "a primary's egress", applied: primary, recorded: []string{"shop/pg-0>ops/backup:80 denied", "shop/pg-1>den/thief:80"},
		steps:       []string{byNamespace + " --denied --from shop/pg"},
		connections: []string{"shop/pg-0>ops/backup:80", "shop/pg-1>203.0.113.7:443", "!shop/pg-0>ops/other:80", "!shop/pg-0>den/thief:80"},
	}, {
		name: "a pod that has only the floor", applied: floorWithOperator() + withoutDB, recorded: toDB, steps: []string{byNamespace + repair},
		connections: []string{"front/app>shop/db:5432", "shop/web>shop/db:1", "ops/backup>shop/db:1", "!front/app>shop/web:5432", "!den/thief>shop/db:5432"},
	}, {
		name: "audit mode", applied: floorWithOperator(), recorded: toDB, steps: []string{byNamespace + repair},
		objects: "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {kith.network/mode: audit}}}\n",
		code:    exitDifferent, output: []string{"Undecided: shop is in audit mode"}, connections: []string{"!front/app>shop/db:5432"},
	}} {
		c.pods = withShop("front/app app=app", "shop/pg-0 app=pg,role=primary", "shop/pg-1 app=pg,role=replica")
		t.Run(c.name, c.run)
	}
}

func TestSuggestRespectsTheUsersBaselinePolicies(t *testing.T) {
	const (
		marked, repair = "isolate-namespaces, labels: {kith.network/suggested-by: namespace}", byNamespace + " --denied --from front/app"
		own            = "{action: Accept, from: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]"
		deny           = "}, {action: Deny, from: [{namespaces: {}}]}"
	)
	pods, recorded := withShop("front/app app=app", "+later/a app=a"), []string{"front/app>shop/db:5432 denied", "shop/web>shop/db:5432"}
	forApp := func(operator, app, text string) string {
		selector := fmt.Sprintf("{matchExpressions: [{key: app, operator: %s, values: [%s]}]}", operator, app)
		return strings.Replace(text, "subject: {namespaces: {}}", "subject: {pods: {namespaceSelector: {}, podSelector: "+selector+"}}", 1)
	}
	admitOps := baselinePolicy("admins", 10, "{action: Accept, from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: ops}}}]}")
	onePort := baselinePolicy(marked, 1000, own+", protocols: [{tcp: {destinationPort: {number: 5432}}}]"+deny)
	for _, c := range []suggestCase{{
		name: "a floor with one port inside the namespace", applied: onePort,
		steps: []string{byNamespace + " --denied"}, code: exitDifferent, output: []string{"!kind:"}, connections: []string{"!shop/web>shop/db:22"},
	}, {
		name: "the same by workload", applied: onePort, steps: []string{"shop --denied"}, code: exitDifferent, output: []string{"!kind:"},
	}, {
		name: "a second run keeps an exception from the floor", applied: forApp("NotIn", "a", baselinePolicy(marked, 1000, own+deny)),
		steps: []string{stepOne}, code: exitDifferent, connections: []string{"ops/backup>later/a:80"},
	}, {
		name: "a floor that also denies egress", applied: strings.Replace(baselinePolicy(marked, 1000, own+deny), "ingress:", "egress: [{action: Deny, to: [{namespaces: {}}], "+
			"protocols: [{tcp: {destinationPort: {number: 22}}}]}], ingress:", 1),
		steps: []string{byNamespace + " --egress"}, code: exitDifferent, connections: []string{"!shop/web>shop/db:22"},
	}, {
		name: "a repair under a floor by hand", applied: baselinePolicy("mine", 5, own+deny),
		steps: []string{byNamespace + " --denied"}, output: []string{"!namespace-egress"}, connections: []string{"front/app>shop/db:5432", "172.16.0.9>shop/db:80", "!den/thief>shop/db:5432"},
	}, {
		name: "no second floor", applied: baselinePolicy("mine", 5, own+deny),
		steps: []string{stepOne}, code: exitDifferent, output: []string{"mine isolates namespaces already", "!ClusterNetworkPolicy"},
	}, {
		name: "a named client without a floor", applied: baselinePolicy("no-front", 5, "{action: Deny, from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: front}}}]}"),
		steps: []string{"shop --denied --from front/app"}, code: exitDifferent, output: []string{"Undecided:", "!kind:"},
	}, {
		name: "a policy for some pods", applied: floorWithOperator() + forApp("In", "db", admitOps),
		steps: []string{repair}, connections: []string{"ops/other>shop/db:1", "!ops/other>shop/web:1"},
	}, {
		name: "a policy for all current pods", applied: floorWithOperator() + forApp("In", "db, web", admitOps),
		steps: []string{repair}, connections: []string{"ops/other>shop/web:1", "!ops/other>shop/new:1"},
	}, {
		name: "a policy after the floor", applied: floorWithOperator() + baselinePolicy("unreached", 1000, "{action: Accept, from: [{namespaces: {}}]}"),
		steps: []string{repair}, connections: []string{"front/app>shop/db:5432", "!den/thief>shop/db:22"},
	}} {
		c.pods, c.recorded = pods, recorded
		t.Run(c.name, c.run)
	}
}

func TestSuggestedRulesHoldBeyondTheRecording(t *testing.T) {
	const uid = "0b1f6c1e-52d3-4c5a-9d0e-7a3c2b1d4e5f"
	dns := withShop("kube-system/coredns k8s-app=kube-dns")
	for _, c := range []suggestCase{{
		name: "another namespace that was seen once", pods: withShop(), recorded: []string{"ops/backup>shop/db:8000 once", "172.16.0.9>shop/db:80 once"},
		steps: []string{byNamespace}, connections: []string{"ops/backup>shop/db:8000", "!172.16.0.9>shop/db:80"},
	}, {
		name: "a single connection inside, in a second run", pods: withShop(), recorded: []string{"shop/web>shop/db:5432 once", "ops/backup>shop/db:5432"},
		steps: []string{stepOne, stepOne}, output: []string{"!Recorded but not allowed"},
	}, {
		name: "DNS for hostNetwork on a later node", pods: dns, recorded: []string{"shop/web>kube-system/coredns:53", "192.168.0.1>kube-system/coredns:53"},
		steps: []string{stepOne}, output: []string{"!coredns-external"}, connections: []string{"192.168.0.77>kube-system/coredns:53", "!192.168.0.77>kube-system/coredns:9153", "!172.16.0.9>kube-system/coredns:53"},
	}, {
		name: "DNS for hostNetwork by workload", pods: dns, recorded: []string{"shop/web>kube-system/coredns:53"},
		steps: []string{"-A --ingress"}, output: []string{"pass --node-cidr"}, connections: []string{"192.168.0.2>kube-system/coredns:53", "!172.16.0.9>kube-system/coredns:53"},
	}, {
		name: "DNS with the nodes' network of one IP family", pods: dns, recorded: []string{"shop/web>kube-system/coredns:53"},
		steps: []string{"-A --by namespace --ingress --node-cidr 192.168.0.0/24"}, output: []string{"cidr: fd00:168::2/128", "pass --node-cidr with all their networks"},
	}, {
		name: "a label with a UID", pods: withShop("shop/cache-0 a-owner="+uid+",z=cache", "+shop/cache-1 a-owner="+strings.ReplaceAll(uid, "1", "2")+",z=cache"),
		recorded: []string{"shop/cache-0>shop/db:5432"}, steps: []string{"shop --ingress"}, output: []string{"!" + uid}, connections: []string{"shop/cache-1>shop/db:5432"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestServiceLBForwardsClientsAfterEachStep(t *testing.T) {
	objects := strings.ReplaceAll(balancedCluster("", "{ip: 192.168.0.1}"), "namespace: shop", "namespace: kube-system") + serviceLBPod("kube-system", "1a2b3c4d", "10.244.2.3")
	c := suggestCase{pods: []string{"kube-system/api app=api"}}
	flows, applied := lintFile(t, "flows.json", jsonLines(c.record("172.16.0.10>kube-system/api:8080"))), stepsCluster{policies: map[policy.Name]string{}}
	files := func() string { return " -f " + lintFile(t, "all.yaml", objects+applied.policyText()) }
	for _, step := range []string{stepOne, "kube-system --ingress"} {
		const serviceLB = "kube-system/svclb-api-1a2b3c4d-x7k2p"
		applied.apply(t, checkOutput(t, "policy suggest "+step+files()+" --flows "+flows, exitReady, "api-external", "servicelb-external"))
		checkOutput(t, "policy lint --strict"+files(), exitReady)
		checkOutput(t, "policy check --from 172.16.0.10 --to "+serviceLB+" --port 80"+files(), exitReady, "allow: ")
		checkOutput(t, "policy check --from "+serviceLB+" --to kube-system/api --port 8080"+files(), exitReady, "allow: ")
	}
}
