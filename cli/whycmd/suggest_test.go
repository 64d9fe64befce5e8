package whycmd

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/policy/suggest"
	"github.com/kithnet/kith/policy/why"
)

func shopPod(name, ip, labels string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {namespace: shop, name: %s, labels: {%s}},
  spec: {nodeName: node-2, containers: [{name: c, ports: [{containerPort: 5432}, {containerPort: 8008}]}]}, status: {phase: Running, podIP: %s}}`, name, labels, ip)
}

func shopPolicy(name, spec string) string {
	return fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: %s}, spec: {%s}}", name, spec)
}

const denyBothDirections = "podSelector: {}, policyTypes: [Ingress, Egress]"

// repairCase is a connection in the example cluster, with further objects in YAML.
type repairCase struct {
	from, to, allowedNamespace string
	objects                    []string
}

func (c repairCase) trace(t *testing.T, applied ...networkingv1.NetworkPolicy) (*cluster.Client, cluster.Snapshot, why.Trace) {
	t.Helper()
	server := &objectServer{allowedNamespace: c.allowedNamespace}
	client, texts := server.client(t), slices.Clone(c.objects)
	for _, p := range applied {
		text, _ := yaml.Marshal(p)
		texts = append(texts, string(text))
	}
	var clusterPolicies []byte // the server has no discovery for them
	for _, text := range texts {
		var o unstructured.Unstructured
		if err := yaml.Unmarshal([]byte(text), &o); err != nil {
			t.Fatal(err)
		}
		if server.Items = append(server.Items, o); o.GetKind() == "ClusterNetworkPolicy" {
			encoded, _ := o.MarshalJSON()
			clusterPolicies = slices.Concat(clusterPolicies, encoded, []byte("\n"))
		}
	}
	q, err := Parse(c.from, c.to, "shop")
	if err != nil {
		t.Fatal(err)
	}
	snapshot, _, err := findPath(t.Context(), client, q)
	if err != nil {
		t.Fatal(err)
	}
	snapshot.ClusterNetworkPolicies = clusterPolicies
	model, err := ToWhySnapshot(snapshot)
	if err != nil {
		t.Fatal(err)
	}
	trace, err := model.FindPath(q)
	if err != nil {
		t.Fatal(err)
	}
	return client, snapshot, trace
}

func (c repairCase) repair(t *testing.T) (suggestcmd.Repair, error) {
	t.Helper()
	client, snapshot, trace := c.trace(t)
	if other, exists := trace.OtherFamily(); exists {
		return repair(t.Context(), client, snapshot, trace, other)
	}
	return repair(t.Context(), client, snapshot, trace)
}

func (c repairCase) isDenied(t *testing.T, applied suggestcmd.Repair) bool {
	t.Helper()
	_, _, trace := c.trace(t, applied.Policies...)
	return trace.IsDenied()
}

// TestSuggestionForAPrimarySurvivesAFailover repairs the connections to and from a primary, and traces them again with
// another pod as the primary. A second database of the same kind must stay closed.
func TestSuggestionForAPrimarySurvivesAFailover(t *testing.T) {
	const (
		ofSet    = "app: pg, cluster: DB, role: ROLE, instance: POD, statefulset.kubernetes.io/pod-name: POD"
		oldCNPG  = "cnpg.io/cluster: DB, cnpg.io/instanceName: POD, cnpg.io/instanceRole: ROLE, cnpg.io/podRole: instance, role: ROLE"
		template = `{apiVersion: apps/v1, kind: StatefulSet, metadata: {namespace: shop, name: db},
  spec: {replicas: 1, serviceName: db, template: {metadata: {labels: {app: pg, cluster: db}}}}}`
	)
	for name, tt := range map[string]struct {
		labels     string
		controller []string
	}{
		"StatefulSet": {ofSet, []string{template}},
		// Only the template shows that this label is a role.
		"StatefulSet with an unknown role": {ofSet + ", component: is-ROLE", []string{template}},
		"StatefulSet without its template": {ofSet, nil},
		"bare pods":                        {"app: pg, cluster: DB, role: ROLE, instance: POD", nil},
		"older CloudNativePG":              {oldCNPG, nil},
		"CloudNativePG": {oldCNPG + ", app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: DB, app.kubernetes.io/component: database, " +
			"app.kubernetes.io/managed-by: cloudnative-pg, app.kubernetes.io/version: '17'", nil},
	} {
		member := func(db string, n int, role string) string {
			pod := fmt.Sprintf("%s-%d", db, n)
			return shopPod(pod, fmt.Sprintf("10.244.2.%d%d", len(db), n), strings.NewReplacer("DB", db, "POD", pod, "ROLE", role).Replace(tt.labels))
		}
		rest := slices.Concat(tt.controller, []string{shopPolicy("deny", denyBothDirections), member("other", 1, "primary")})
		single := append(slices.Clip(rest), member("db", 1, "primary"))
		after := append(slices.Clip(rest), member("db", 1, "replica"), member("db", 2, "primary"))
		for i, before := range [][]string{single, append(slices.Clip(single), member("db", 2, "replica"))} {
			t.Run(fmt.Sprintf("%s with %d pods", name, i+1), func(t *testing.T) {
				for _, ends := range [][2]string{{"deploy/web", "DB:5432"}, {"DB", "api-0:8080"}} {
					with := func(pod string, objects []string) repairCase {
						return repairCase{strings.Replace(ends[0], "DB", pod, 1), strings.Replace(ends[1], "DB", pod, 1), []string{"", "shop"}[i], objects}
					}
					got, err := with("db-1", before).repair(t)
					if err != nil || with("db-2", after).isDenied(t, got) {
						t.Errorf("%v: got the error %v and\n%s\nwant policies that allow the new primary", ends, err, got.YAML)
					}
					if !with("other-1", after).isDenied(t, got) {
						t.Errorf("%v: got\n%s\nwant the other database to stay closed", ends, got.YAML)
					}
				}
			})
		}
	}
}

// describeRepair returns each policy's workload and subject, and the peers and ports of its rules.
func describeRepair(r suggestcmd.Repair) string {
	var out []string
	add := func(word string, peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) {
		out = append(out, word)
		for _, p := range peers {
			if p.IPBlock != nil {
				out = append(out, p.IPBlock.CIDR)
			} else {
				out = append(out, metav1.FormatLabelSelector(p.PodSelector))
			}
		}
		for _, p := range ports {
			out = append(out, fmt.Sprintf("%s/%s", p.Port, *p.Protocol))
		}
	}
	for _, p := range r.Policies {
		workload := regexp.MustCompile(`-(from|to)-.*`).ReplaceAllString(p.Name, "")
		out = append(out, fmt.Sprintf("%s%v: %s", workload, p.Spec.PolicyTypes, metav1.FormatLabelSelector(&p.Spec.PodSelector)))
		for _, rule := range p.Spec.Ingress {
			add("from", rule.From, rule.Ports)
		}
		for _, rule := range p.Spec.Egress {
			add("to", rule.To, rule.Ports)
		}
	}
	return strings.Join(out, " ")
}

func memberPod(n int, role string) string {
	return shopPod(fmt.Sprint("db-", n), fmt.Sprint("10.244.2.2", n), fmt.Sprintf("app: db, role: %s, statefulset.kubernetes.io/pod-name: db-%d", role, n))
}

func TestSuggestionsOverwriteNoPolicy(t *testing.T) {
	inUse := shopPolicy("api-from-den-thief-91", "podSelector: {matchLabels: {a: b}}")
	for want, c := range map[string]repairCase{
		"api-from-den-thief-90":       {from: "den/thief", to: "api-0:90"},
		"api-from-den-thief-90-udp":   {from: "den/thief", to: "api-0:90/UDP"},
		"api-from-den-thief-91-extra": {from: "den/thief", to: "api-0:91", objects: []string{inUse}},
		"db-from-den-thief-5432":      {from: "den/thief", to: "db-0:5432", objects: []string{shopPolicy("p", "podSelector: {matchLabels: {role: primary}}"), memberPod(0, "primary"), memberPod(1, "replica")}},
		"api-to-172-16-0-9-443":       {from: "api-0", to: "172.16.0.9:443", objects: []string{shopPolicy("deny", denyBothDirections)}},
	} {
		if got, err := c.repair(t); err != nil || len(got.Policies) != 1 || got.Policies[0].Name != want {
			t.Errorf("got %s and the error %v, want the name %s", got.YAML, err, want)
		}
	}
}

func TestSuggestionAllowsOnlyTheTracedConnection(t *testing.T) {
	const serviceLB = "svccontroller.k3s.cattle.io/svcname=api,svccontroller.k3s.cattle.io/svcnamespace=shop"
	const dualStackNode = `{apiVersion: v1, kind: Node, metadata: {name: dual},
  status: {addresses: [{type: InternalIP, address: 192.0.2.3}, {type: InternalIP, address: "2001:db8::3"}]}}`
	deny, primary, replica := shopPolicy("deny", denyBothDirections), memberPod(0, "primary"), memberPod(1, "replica")
	for name, tt := range map[string]struct {
		from, to   string
		objects    []string
		want, note string
	}{
		"allowed":         {"deploy/web", "api-0:8080", nil, "", ""},
		"ingress":         {"den/thief", "svc/api:80", nil, "api[Ingress]: app=api from app=thief http/TCP", ""},
		"both directions": {"deploy/web", "api-0:90", []string{deny}, "web-5d9f-x7[Egress]: app=web to app=api 90/TCP api[Ingress]: app=api from app=web 90/TCP", ""},
		"members":         {"db-1", "db-0:5432", []string{deny, primary, replica}, "db[Egress]: app=db to app=db 5432/TCP db[Ingress]: app=db from app=db 5432/TCP", ""},
		"open replicas": {
			"den/thief", "db-0:5432", []string{shopPolicy("p", "podSelector: {matchLabels: {role: primary}}"), primary, replica},
			"db[Ingress]: app=db,role=primary from app=thief 5432/TCP", "",
		},
		"DNS server":     {"den/thief", "api-0:53/UDP", nil, "api[Ingress]: app=api from app=thief 53/UDP 53/TCP", ""},
		"outside client": {"203.0.113.7", "node/node-2:30080", nil, "api[Ingress]: app=api from 203.0.113.7/32 http/TCP", "allows only those"},
		"outside server": {"api-0", "172.16.0.9:443", []string{deny}, "api[Egress]: app=api to 172.16.0.9/32 443/TCP", ""},
		"through a node": {"203.0.113.7", "node/node-1:30080", nil, "api[Ingress]: app=api from 192.0.2.1/32 http/TCP", "clients that the node forwards"},
		"from a mesh IP": {"10.244.1.1", "api-0:90", nil, "api[Ingress]: app=api from 192.0.2.1/32 90/TCP", "only the node IP 192.0.2.1"},
		"to a mesh IP":   {"api-0", "10.244.1.1:90", []string{deny}, "api[Egress]: app=api to 192.0.2.1/32 90/TCP", "only the node IP 192.0.2.1"},
		"two IP families": {
			"dual", "node/dual:90", []string{deny, shopPod("dual", "10.244.2.30, podIPs: [{ip: 10.244.2.30}, {ip: 'fd00:2::30'}]", "app: dual"), dualStackNode},
			"dual[Egress]: app=dual to 192.0.2.3/32 2001:db8::3/128 90/TCP", "only the node IP 192.0.2.3",
		},
		"ServiceLB": {
			"svclb", "api-0:90", []string{shopPod("svclb", "10.244.2.30", "app: svclb-api-1a2b3c4d, "+strings.NewReplacer("=", ": ", ",", ", ").Replace(serviceLB))},
			"api[Ingress]: app=api from " + serviceLB + " 90/TCP", "",
		},
	} {
		got, err := repairCase{from: tt.from, to: tt.to, objects: tt.objects}.repair(t)
		if text := describeRepair(got); err != nil || text != tt.want {
			t.Errorf("%s: got %q and the error %v, want %q", name, text, err, tt.want)
		}
		if (len(got.Notes) > 0) != (tt.note != "") || !strings.Contains(got.YAML, tt.note) {
			t.Errorf("%s: got the notes %q, want %q", name, got.Notes, tt.note)
		}
	}
}

// TestSuggestionUnderTheFloorKeepsItsClients checks the first NetworkPolicy of a pod, which replaces the floor.
func TestSuggestionUnderTheFloorKeepsItsClients(t *testing.T) {
	const floorPolicy = `{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: %s, labels: {%s: %s}},
  spec: {tier: Baseline, priority: %d, subject: {namespaces: {}}, ingress: [%s]}}`
	ofFloor := func(name string, priority int, rules string) string {
		return fmt.Sprintf(floorPolicy, name, suggest.ModeLabel, suggest.ModeNamespace, priority, rules)
	}
	inDen := func(name, ip string) string {
		return strings.Replace(shopPod(name, ip, "app: "+name), "namespace: shop", "namespace: den", 1)
	}
	objects := []string{
		ofFloor("cluster-clients", 980, `{action: Accept, from: [{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: den}},
  podSelector: {matchLabels: {app: operator}}}}]}`),
		ofFloor("isolate-namespaces", 1000, `{action: Accept, from: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]},
  {action: Deny, from: [{namespaces: {}}]}`),
		inDen("operator", "10.244.2.31"), inDen("stranger", "10.244.2.32"), memberPod(0, "primary"), memberPod(1, "replica"),
	}
	got, err := repairCase{from: "den/thief", to: "db-0:5432", objects: objects}.repair(t)
	if err != nil || len(got.Policies) != 1 {
		t.Fatalf("got the error %v and\n%s\nwant one policy", err, got.YAML)
	}
	for ends, want := range map[[2]string]bool{
		{"den/thief", "db-1:5432"}: false, {"den/operator", "db-0:8008"}: false, {"db-1", "db-0:8008"}: false,
		{"node/node-1", "db-0:8008"}: false, {"203.0.113.7", "db-0:8008"}: false, {"db-0", "203.0.113.7:443"}: false,
		{"den/thief", "db-0:8008"}: true, {"den/stranger", "db-0:5432"}: true,
	} {
		if isDenied := (repairCase{from: ends[0], to: ends[1], objects: objects}).isDenied(t, got); isDenied != want {
			t.Errorf("%v: got denied = %t, want %t, with\n%s", ends, isDenied, want, got.YAML)
		}
	}
}

func TestRefusedSuggestionNamesTheReason(t *testing.T) {
	const denyDen = `{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: no-den}, spec: {tier: %s, priority: 0,
  subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: den}}}]}]}}`
	baseline, onlyPrimary := fmt.Sprintf(denyDen, "Baseline"), shopPolicy("p", "podSelector: {matchLabels: {role: primary}}")
	for name, tt := range map[string]struct {
		from, to string
		objects  []string
		want     string
	}{
		"Admin":                     {"den/thief", "api-0:8080", []string{fmt.Sprintf(denyDen, "Admin")}, "Admin policy no-den denies it"},
		"Baseline":                  {"den/thief", "deploy/web:80", []string{baseline}, "Baseline ingress rule 0 of no-den denies it"},
		"Baseline for some members": {"den/thief", "db-1:5432", []string{baseline, onlyPrimary, memberPod(0, "primary"), memberPod(1, "replica")}, "Baseline ingress rule 0 of no-den denies it"},
		"client without labels":     {"bare", "api-0:8080", []string{shopPod("bare", "10.244.2.30", "")}, "shop/bare has no label"},
		"server without labels":     {"den/thief", "bare:80", []string{shopPod("bare", "10.244.2.30", ""), shopPolicy("deny", denyBothDirections)}, "shop/bare has no label"},
		"protocol without ports":    {"den/thief", "api-0:icmp", nil, "only a rule for all ports would allow ICMP"},
	} {
		got, err := repairCase{from: tt.from, to: tt.to, objects: tt.objects}.repair(t)
		if err == nil || !strings.Contains(err.Error(), tt.want) || got.YAML != "" {
			t.Errorf("%s: got the error %v and %q, want only the error %q", name, err, got.YAML, tt.want)
		}
	}
}
