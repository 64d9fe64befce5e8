package why

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func shopPodKey(name string) identity.PodKey { return identity.PodKey{Namespace: "shop", Name: name} }

// shopCluster returns a two-node cluster. Only pods with app=web may reach the api pods, on port 8080. Pods with
// app=shy may reach only example.com.
func shopCluster() Snapshot {
	snap := Snapshot{Cluster: policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}, {Name: "den"}},
		Nodes: []policy.Node{
			{Name: "n-1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("192.0.2.1"), MeshIPs: kithtest.Addrs("10.244.1.1")},
			{Name: "n-2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), Addresses: kithtest.Addrs("192.0.2.2"), MeshIPs: kithtest.Addrs("10.244.2.1")},
		},
		Policies: []policy.Policy{
			{
				Namespace: "shop", Name: "web-only", Subject: labels.SelectorFromSet(labels.Set{"app": "api"}),
				Ingress: &policy.Rules{{
					Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": "web"})}},
					Ports: []policy.Port{{Protocol: identity.TCP, First: 8080, Last: 8080}},
				}},
			},
			{
				Namespace: "shop", Name: "example-only", Subject: labels.SelectorFromSet(labels.Set{"app": "shy"}),
				Egress: &policy.Rules{{Peers: []policy.Peer{{Domains: []policy.Domain{"example.com"}}}, AllPorts: true}},
			},
		},
	}}
	api := []identity.NamedPort{{Name: "http", Protocol: identity.TCP, Number: 8080}, {Protocol: identity.TCP, Number: 9090}}
	for _, p := range []Pod{
		{PodKey: shopPodKey("web-5d9-x"), OwnerKind: "ReplicaSet", OwnerName: "web-5d9", Node: "n-1", Addresses: kithtest.Addrs("10.244.1.5"), Ports: api[1:]},
		{PodKey: shopPodKey("api-0"), OwnerKind: "StatefulSet", OwnerName: "api", Node: "n-2", Addresses: kithtest.Addrs("10.244.2.7"), Ports: api},
		{PodKey: shopPodKey("api-1"), OwnerKind: "StatefulSet", OwnerName: "api", Node: "n-1", Addresses: kithtest.Addrs("10.244.1.7"), Ports: api},
		{PodKey: shopPodKey("shy-0"), Node: "n-1", Addresses: kithtest.Addrs("10.244.1.8")},
		{PodKey: identity.PodKey{Namespace: "den", Name: "thief-0"}, Node: "n-1", Addresses: kithtest.Addrs("10.244.1.9")},
		{PodKey: shopPodKey("host-0"), Node: "n-2", HostNetwork: true, Addresses: kithtest.Addrs("192.0.2.2")},
		{PodKey: shopPodKey("done-0"), UnreachableReason: "has ended: Succeeded"},
	} {
		app, _, _ := strings.Cut(p.Name, "-")
		p.Labels, p.Ready = map[string]string{"app": app}, true
		snap.Pods = append(snap.Pods, p)
		if !p.HostNetwork {
			snap.Cluster.Pods = append(snap.Cluster.Pods, identity.Pod{Namespace: p.Namespace, Name: p.Name, Labels: p.Labels, Addresses: p.Addresses})
		}
	}
	http := ServicePort{Name: "http", Protocol: identity.TCP, Number: 80, TargetPort: "http", NodePort: 30080}
	backends := []Backend{{"http", netip.MustParseAddr("10.244.2.7"), 8080, "n-2", true}, {"http", netip.MustParseAddr("10.244.1.7"), 8080, "n-1", true}}
	selector := map[string]string{"app": "api"}
	typo := ServicePort{Protocol: identity.TCP, Number: 80, TargetPort: "htp"}
	snap.ServiceCIDRs = kithtest.Prefixes("10.96.0.0/16")
	snap.Services = []Service{
		{PodKey: shopPodKey("api"), Selector: selector, ClusterIPs: kithtest.Addrs("10.96.0.1"), ExternalIPs: kithtest.Addrs("198.51.100.1"), Ports: []ServicePort{http}, Backends: backends},
		{PodKey: shopPodKey("heads"), Selector: selector, Headless: true, Ports: []ServicePort{http}, Backends: backends[:1]},
		{PodKey: shopPodKey("lone"), Selector: map[string]string{"app": "none"}, Ports: []ServicePort{http}},
		{PodKey: shopPodKey("ended"), Selector: map[string]string{"app": "done"}, Ports: []ServicePort{http}},
		{PodKey: shopPodKey("typo"), Selector: selector, Ports: []ServicePort{typo}},
		{PodKey: shopPodKey("near"), InternalTrafficLocal: true, Ports: []ServicePort{http}, Backends: backends[:1]},
		{PodKey: shopPodKey("manual"), Ports: []ServicePort{{Protocol: identity.TCP, Number: 80, NodePort: 30082}}, Backends: []Backend{{"", netip.MustParseAddr("203.0.113.9"), 8080, "", true}}},
		{PodKey: shopPodKey("ext"), ExternalName: "example.com"},
		{PodKey: shopPodKey("keeps"), ExternalTrafficLocal: true, Ports: []ServicePort{{Protocol: identity.TCP, Number: 80, TargetPort: "8080", NodePort: 30081}}, Backends: []Backend{{"", backends[0].Address, 8080, "n-2", true}}},
	}
	return snap
}

func planTrace(t *testing.T, snap Snapshot, from, to string) (Trace, error) {
	t.Helper()
	f, err := ParseTarget(from, "shop")
	if err != nil {
		return Trace{}, err
	}
	d, port, err := ParseDestination(to, "shop")
	if err != nil {
		return Trace{}, err
	}
	if name, domain := snap.domain(d); domain {
		d.Name, d.ResolvedIPs = name, kithtest.Addrs("203.0.113.80")
	}
	return snap.FindPath(Query{f, d, port})
}

// healthyResponses returns the responses of agents whose kernels follow the policies and whose checks all pass.
func healthyResponses(trace Trace) []Response {
	var all []Response
	for i, request := range trace.Requests() {
		report := agentapi.Report{Node: request.Node}
		for _, other := range []string{"n-1", "n-2"} {
			report.Peers = append(report.Peers, agentapi.Peer{Node: other})
			report.TunnelPaths = append(report.TunnelPaths, agentapi.TunnelPath{Node: other, RoundTrip: time.Millisecond})
		}
		c := trace.path
		nodeTrace := agentapi.NodeTrace{Accepted: true, Listening: new(true), SourcePod: fmt.Sprint(c.from.pod), DestinationPod: fmt.Sprint(c.to.pod)}
		if i == 0 && !c.Egress.Allowed || i == len(trace.Requests())-1 && !c.Ingress.Allowed {
			nodeTrace.Accepted = false
		}
		all = append(all, Response{Report: &report, NodeTrace: &nodeTrace})
		all[i].addCheck(agentapi.CheckRoute, agentapi.CheckPassed)
		if request.Flow.Via.IsValid() {
			all[i].addCheck(agentapi.CheckNAT, agentapi.CheckPassed)
		}
	}
	return all
}

// resultText renders r as text for substring checks.
func resultText(r Result) string {
	text := fmt.Sprintf("%s %s at %s: %s", r.Verdict, r.OtherPaths, r.AtHop, r.Cause)
	for _, hop := range r.Hops {
		text += fmt.Sprintf("\n%s %s %s: %s; %s", hop.Kind, hop.Node, hop.Verdict, hop.Summary, strings.Join(hop.Notes, "; "))
		if hop.Policy != nil && hop.Policy.Nearest != nil {
			text += "; " + strings.Join(hop.Policy.Nearest.Mismatches, "; ")
		}
		if hop.Kernel != nil && hop.Kernel.Differs {
			text += "; DIFFERS"
		}
	}
	return text
}

// TestTraceGivesExpectedVerdictForEachTargetKind covers pods, workloads, Services, NodePorts, nodes, domain names and
// external IPs.
func TestTraceGivesExpectedVerdictForEachTargetKind(t *testing.T) {
	for _, tt := range []struct {
		from, to string
		verdict  Verdict
		wantText string
	}{
		{"deploy/web", "api-0:8080", Passes, "to n-2 passes: shop/api-0 (10.244.2.7) listens on 8080/TCP"},
		{"web-5d9-x", "sts/api:http", Passes, "one of 2 paths, of which the policies deny 0"},
		{"den/thief-0", "svc/api", Blocked, "one of 2 paths, of which the policies deny 2"},
		{"den/thief-0", "api-0:8080", Blocked, `label app of pod den/thief-0 is "thief", but the rule requires "web"`},
		{"deploy/web", "api-0:9090", Blocked, "the port is 9090/TCP, but the rule allows 8080/TCP"},
		{"deploy/web", "api-0:icmp", Blocked, "the protocol has no ports, but the rule allows 8080/TCP"},
		{"deploy/web", "den/thief-0:icmp", Passes, "to n-1 passes: den/thief-0 (10.244.1.9)"},
		{"deploy/web", "10.96.0.1:80", Passes, "shop/api port 80/TCP (http) → shop/api-0 (10.244.2.7) port 8080/TCP"},
		{"deploy/web", "api.shop.svc.cluster.local:80", Passes, "service n-1 passes: shop/api port 80/TCP"},
		{"deploy/web", "api.shop:80", Passes, "service n-1 passes: shop/api port 80/TCP"},
		{"deploy/web", "svc/api:81", Blocked, "Service shop/api has no port 81/TCP: it has 80/TCP (http)"},
		{"deploy/web", "svc/api:icmp", Blocked, "does not respond to ping"},
		{"deploy/web", "heads:http", Passes, "its name resolves to shop/api-0 (10.244.2.7)"},
		{"deploy/web", "heads:80", Blocked, "does not apply its targetPort, http"},
		{"deploy/web", "svc/lone", Blocked, "no pod in namespace shop has the labels app=none"},
		{"deploy/web", "svc/ended", Blocked, "shop/done-0 has ended: Succeeded"},
		{"deploy/web", "svc/typo", Blocked, "its targetPort is htp, and shop/api-0 declares 8080/TCP (http), 9090/TCP"},
		{"deploy/web", "svc/near", Blocked, "none of its pods is on n-1"},
		{"deploy/web", "svc/ext:443", Passes, "203.0.113.80 is outside the cluster"},
		{"shy-0", "example.com:443", Passes, "egress n-1 passes: egress rule 0 of shop/example-only allows it"},
		{"shy-0", "203.0.113.80:443", Blocked, "shop/shy-0 has not resolved example.com to 203.0.113.80"},
		{"203.0.113.7", "node/n-1:30080", Blocked, "policies see the node IP 192.0.2.1"},
		{"den/thief-0", "192.0.2.2:30080", Blocked, "NodePort 30080 of node n-2 → shop/api port 80/TCP (http) → "},
		{"203.0.113.7", "node/n-2:30081", Blocked, "203.0.113.7 is not a pod, and the rule selects pods"},
		{"203.0.113.7", "node/n-1:30081", Blocked, "none of its pods is on n-1"},
		{"203.0.113.7", "node/n-1:30082", Passes, "NodePort 30082 of node n-1 → shop/manual port 80/TCP → 203.0.113.9 port 8080/TCP"},
		{"203.0.113.7", "10.96.0.1:80", Blocked, "reachable only from inside the cluster"},
		{"deploy/web", "198.51.100.1:80", Passes, "shop/web-only allows it"},
		{"deploy/web", "node/n-1:30080", Passes, "shop/web-only allows it"},
		{"deploy/web", "host-0:80", Passes, "shop/host-0 (192.0.2.2) listens on 80/TCP; the pod uses hostNetwork"},
		{"deploy/web", "node/n-2:10250", Passes, "to n-2 passes: node n-2 (192.0.2.2) listens on 10250/TCP"},
		{"deploy/web", "10.244.2.99:80", Blocked, "to n-2 stops: 10.244.2.99, which belongs to no pod"},
		{"deploy/web", "10.96.0.99:80", Blocked, "to: no Service has the address 10.96.0.99"},
		{"api-0", "api-0:8080", Passes, "stays inside the pod"},
		{"deploy/web", "done-0:80", Blocked, "to  stops: shop/done-0 has ended: Succeeded"},
		{"done-0", "api-0:8080", Blocked, "from  stops: shop/done-0 has ended"},
		{"svc/api", "deploy/web", Passes, "from n-2 passes: shop/api-0"},
		{"deploy/web", "[fd00::1]:80", Blocked, "no IP family in common"},
	} {
		trace, err := planTrace(t, shopCluster(), tt.from, tt.to)
		if err != nil {
			t.Errorf("%s → %s: %v", tt.from, tt.to, err)
			continue
		}
		r := trace.Complete(healthyResponses(trace), time.Unix(0, 0))
		if text := resultText(r); r.Verdict != tt.verdict || !strings.Contains(text, tt.wantText) || strings.Contains(text, "DIFFERS") {
			t.Errorf("%s → %s: want %s, %q\n%s", tt.from, tt.to, tt.verdict, tt.wantText, text)
		}
	}
}

func TestDualStackSourceGetsTheReasonOfTheServicesFamily(t *testing.T) {
	for _, addresses := range [][]string{{"10.244.1.5", "fd00::5"}, {"fd00::5", "10.244.1.5"}} {
		snap := shopCluster()
		snap.Pods[0].Addresses = kithtest.Addrs(addresses...)
		trace, err := planTrace(t, snap, "deploy/web", "svc/near")
		if err != nil {
			t.Fatal(err)
		}
		if got, want := trace.Complete(nil, time.Now()).Cause, "has the traffic policy Local"; !strings.Contains(got, want) {
			t.Errorf("%v: got %q, want %q", addresses, got, want)
		}
	}
}

func TestLinkLocalIPIsTheNodesOnlyIfItsAgentSaysSo(t *testing.T) {
	trace, err := planTrace(t, shopCluster(), "deploy/web", "169.254.20.10:53/UDP")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		isOfNode, listening bool
		verdict             Verdict
		want                string
	}{
		{false, false, Passes, "169.254.20.10 is outside the cluster"},
		{true, false, Blocked, "node n-1 (169.254.20.10) does not listen on 53/UDP"},
		{true, true, Passes, "node n-1 (169.254.20.10) listens on 53/UDP"},
	} {
		responses := healthyResponses(trace)
		responses[0].NodeTrace.IsLinkLocalOfNode, responses[0].NodeTrace.Listening = tt.isOfNode, &tt.listening
		if r := trace.Complete(responses, time.Now()); r.Verdict != tt.verdict || !strings.Contains(resultText(r), tt.want) {
			t.Errorf("got %s\nwant %s, %q", resultText(r), tt.verdict, tt.want)
		}
	}
}

// TestPlanRejectsUnknownOrAmbiguousTargets checks the error for each invalid target, including the alternatives that
// the error suggests.
func TestPlanRejectsUnknownOrAmbiguousTargets(t *testing.T) {
	for _, tt := range []struct{ from, to, want string }{
		{"web", "api-0:80", "pod shop/web: not found: did you mean shop/web-5d9-x?"},
		{"deploy/api", "api-0:80", "a pod of Deployment shop/api: not found"},
		{"den/deploy/web", "api-0:80", "a pod of Deployment den/web: not found: is it in namespace shop?"},
		{"deploy/web", "den/svc/api:80", "service den/api: not found: is it in namespace shop?"},
		{"deploy/web", "127.0.0.1:80", "127.0.0.1 is a loopback address"},
		{"deploy/web", "api-0", "specify a port of shop/api-0: it declares 8080/TCP (http), 9090/TCP"},
		{"deploy/web", "api-0:htp", "specify a port of shop/api-0"},
		{"deploy/web", "svc/none:80", "service shop/none: not found"},
		{"deploy/web", "node/n-3:80", "node n-3: not found"},
		{"deploy/web", "203.0.113.7", "specify a port number for 203.0.113.7"},
		{"203.0.113.7", "203.0.113.8:80", "203.0.113.7 and 203.0.113.8 are both outside the cluster"},
		{"deploy/web", "api-0:0", "between 1 and 65535"},
		{"deploy/web", "api-0:80/XTP", "use a number or a name"},
		{"a/b/c", "api-0:80", `"a/b/c": the kind must be pod, svc`},
		{"", "api-0:80", `"": use NS/POD`},
	} {
		if _, err := planTrace(t, shopCluster(), tt.from, tt.to); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q → %q: %v, want %q", tt.from, tt.to, err, tt.want)
		}
	}
}

// TestAuditModePolicyAddsNoteButDoesNotBlock checks that a policy in audit mode does not stop a connection, and that a
// note says what the policy would decide.
func TestAuditModePolicyAddsNoteButDoesNotBlock(t *testing.T) {
	snap := shopCluster()
	for i := range snap.Cluster.Policies {
		snap.Cluster.Policies[i].Mode = policy.Audit
	}
	snap.Cluster = snap.Cluster.SeparateUnenforced(time.Time{})
	trace, err := planTrace(t, snap, "den/thief-0", "api-0:8080")
	if err != nil {
		t.Fatal(err)
	}
	if got := resultText(trace.Complete(healthyResponses(trace), time.Now())); !strings.HasPrefix(got, "passes") || !strings.Contains(got, "if the policies in audit mode were enforced: shop/api-0 is isolated for ingress by") {
		t.Error(got)
	}
}

// TestAgentResponsesAffectVerdict checks that the agents' findings are combined with the policies, and that a missing
// response never counts as a pass.
func TestAgentResponsesAffectVerdict(t *testing.T) {
	now := time.Unix(1000, 0)
	for _, tt := range []struct {
		name, from, to  string
		modifyResponses func([]Response)
		verdict         Verdict
		wantText        string
	}{
		{"no agent", "deploy/web", "api-0:http", func(a []Response) { a[1] = Response{Error: "there is no pod"} }, Unclear, "node n-2 was not checked: there is no pod"},
		{"no agent, denied", "den/thief-0", "api-0:http", func(a []Response) { a[1] = Response{Error: "there is no pod"} }, Blocked, "there is no pod"},
		{"no agents", "deploy/web", "api-0:http", func(a []Response) { a[0], a[1] = Response{}, Response{} }, Unclear, "no status from either agent"},
		{"kernel drops", "deploy/web", "api-0:http", func(a []Response) { a[0].NodeTrace = &agentapi.NodeTrace{DroppedBy: "x"} }, Blocked, "DIFFERS"},
		{"kernel allows denied traffic", "den/thief-0", "api-0:http", func(a []Response) { a[1].NodeTrace.Accepted = true }, Unclear, "DIFFERS"},
		{"kernel allows denied traffic on one node", "den/thief-0", "api-1:http", func(a []Response) { a[0].NodeTrace.Accepted = true }, Unclear, "DIFFERS"},
		{"name not resolved yet", "shy-0", "example.com:443", func(a []Response) { a[0].NodeTrace.Accepted = false }, Passes, "the kernel will allow 203.0.113.80 once shop/shy-0 has received it"},
		{"not listening", "deploy/web", "api-0:http", func(a []Response) { *a[1].NodeTrace.Listening = false }, Blocked, "does not listen on 8080/TCP"},
		{"name already resolved", "shy-0", "203.0.113.80:443", func(a []Response) { a[0].NodeTrace.Accepted = true }, Passes, "shop/shy-0 has resolved example.com to 203.0.113.80"},
		{"firewall", "deploy/web", "api-0:http", func(a []Response) { a[1].addCheck(agentapi.CheckFirewall, agentapi.CheckFailed) }, Blocked, "at ingress: n-2: firewall failed"},
		{"problem about the source pod", "deploy/web", "api-0:http", func(a []Response) {
			a[0].Report.Diagnostics = []agentapi.Problem{{Subject: "pod shop/web-5d9-x", Detail: "reworded"}, {Detail: "policy shop/web-5d9-x"}}
		}, Passes, "; reworded\n"},
		{"problem about the source pod's interface", "deploy/web", "api-0:http", func(a []Response) {
			a[0].Report.Diagnostics = []agentapi.Problem{{Object: "pod shop/web-5d9-x (kith-1)", Detail: "contended"}}
		}, Passes, "(kith-1): contended\n"},
		{"agent not synced", "deploy/web", "api-0:http", func(a []Response) { a[0].NodeTrace.Accepted, a[0].Report.Reasons = false, []string{"waits for lists"} }, Blocked, "for egress; waits for lists"},
		{"dead node", "deploy/web", "api-0:http", func(a []Response) {
			a[1] = Response{Error: "no answer in 10s"}
		}, Unclear, "no answer in 10s; Node conditions: Ready is Unknown, Kubelet stopped posting node status\n"},
		{"low path MTU", "deploy/web", "api-0:http", func(a []Response) {
			a[0].Report.TunnelPaths, a[0].Report.Device.MTU = []agentapi.TunnelPath{{Node: "n-2", MTU: 1296, RoundTrip: 1}}, 1440
		}, Passes, "MTU 1296; the path MTU is below the interface MTU of 1440"},
		{"unresponsive peer", "deploy/web", "api-0:http", func(a []Response) {
			a[0].Report.TunnelPaths = []agentapi.TunnelPath{{Node: "n-2", SilentSince: now.Add(-time.Minute)}}
		}, Unclear, "no probe response for 1m0s"},
		{"no tunnel", "deploy/web", "api-0:http", func(a []Response) { a[0].Report.Peers = nil }, Blocked, "n-1 has no tunnel to n-2"},
		{"only the receiver's status", "deploy/web", "api-0:http", func(a []Response) { a[0].Report = nil }, Passes, "n-2 → n-1 on lane 0"},
	} {
		snap := shopCluster()
		snap.NodeConditions = map[string]string{"n-2": "Ready is Unknown, Kubelet stopped posting node status"}
		trace, err := planTrace(t, snap, tt.from, tt.to)
		if err != nil {
			t.Fatal(err)
		}
		responses := healthyResponses(trace)
		tt.modifyResponses(responses)
		r := trace.Complete(responses, now)
		if text := resultText(r); r.Verdict != tt.verdict || !strings.Contains(text, tt.wantText) {
			t.Errorf("%s: want %s, %q\n%s", tt.name, tt.verdict, tt.wantText, text)
		}
	}
}

// TestOnlyTheDenyingHopFails covers pods on one node, where a single kernel verdict applies to both policy hops.
func TestOnlyTheDenyingHopFails(t *testing.T) {
	for _, tt := range []struct {
		from, to string
		denying  HopKind
	}{
		{"shy-0", "web-5d9-x:9090", HopEgress},
		{"den/thief-0", "api-1:http", HopIngress},
	} {
		trace, err := planTrace(t, shopCluster(), tt.from, tt.to)
		if err != nil {
			t.Fatal(err)
		}
		r := trace.Complete(healthyResponses(trace), time.Unix(1000, 0))
		for _, hop := range r.Hops {
			if denies := hop.Kind == tt.denying; denies != (hop.Verdict == Blocked) || denies != (hop.Kernel != nil) {
				t.Errorf("%s to %s: the %s hop has the verdict %s and the kernel verdict %+v, want both only at %s\n%s",
					tt.from, tt.to, hop.Kind, hop.Verdict, hop.Kernel, tt.denying, resultText(r))
			}
		}
	}
}

func TestResultIdentifiesFailingHopAndReason(t *testing.T) {
	snap := shopCluster()
	snap.Pods[1].NotReadyReason = "its container c waits: CrashLoopBackOff"
	for _, tt := range []struct {
		from, to, want  string
		modifyResponses func([]Response)
	}{
		{"deploy/web", "api-0:http", ": ", nil},
		{"deploy/web", "api-0:9090", "ingress: shop/api-0 is isolated for ingress by shop/web-only and no rule allows it: the port is 9090/TCP, but the rule allows 8080/TCP", nil},
		{"shy-0", "api-0:9090", "egress: shop/shy-0 is isolated for egress by shop/example-only and no rule allows it: 10.244.2.7 is in the cluster, and the rule's domain names match only external IPs", nil},
		{"deploy/web", "svc/lone", "service: Service shop/lone has no endpoint: no pod in namespace shop has the labels app=none", nil},
		{"deploy/web", "10.244.2.99:80", "to: no pod has the address 10.244.2.99", nil},
		{"deploy/web", "api-0:http", "to: shop/api-0 (10.244.2.7) does not listen on 8080/TCP: its container c waits: CrashLoopBackOff", func(a []Response) { *a[1].NodeTrace.Listening = false }},
		{"deploy/web", "api-0:http", "egress: the kernel of n-1 drops traffic that the policies allow", func(a []Response) { a[0].NodeTrace.Accepted = false }},
		{"deploy/web", "api-0:http", "ingress: node n-2 was not checked: away", func(a []Response) { a[1] = Response{Error: "away"} }},
	} {
		trace, err := planTrace(t, snap, tt.from, tt.to)
		if err != nil {
			t.Fatal(err)
		}
		responses := healthyResponses(trace)
		if tt.modifyResponses != nil {
			tt.modifyResponses(responses)
		}
		if r := trace.Complete(responses, time.Unix(0, 0)); string(r.AtHop)+": "+r.Cause != tt.want {
			t.Errorf("%s → %s: %s: %s\nwant %s", tt.from, tt.to, r.AtHop, r.Cause, tt.want)
		}
	}
}

// TestRecentFlowsAreSortedAndExcludeFormerPods checks that the newest records of both nodes are merged, without those
// of a pod that previously had the IP.
func TestRecentFlowsAreSortedAndExcludeFormerPods(t *testing.T) {
	trace, err := planTrace(t, shopCluster(), "deploy/web", "api-0:http")
	if err != nil {
		t.Fatal(err)
	}
	record := func(second int64, pod string) flow.Record {
		return flow.Record{Time: time.Unix(second, 0), Source: flow.Endpoint{Owner: &flow.Owner{Namespace: "shop", Pod: pod}}}
	}
	responses := healthyResponses(trace)
	responses[0].Flows = []flow.Record{record(1, "web-5d9-x"), record(3, "web-5d9-x"), record(5, "web-5d9-x"), {Lost: 7}}
	responses[1].Flows = []flow.Record{record(2, "web-5d9-x"), record(4, "former"), {Time: time.Unix(6, 0)}}
	var got []int64
	for _, r := range trace.Complete(responses, time.Unix(9, 0)).RecentFlows {
		got = append(got, r.Time.Unix())
	}
	if fmt.Sprint(got) != "[2 3 5 6]" {
		t.Errorf("got records from seconds %v, want 2, 3, 5 and 6", got)
	}
}

func TestNothingIsSuggestedAgainstAnAdminPolicy(t *testing.T) {
	snap := shopCluster()
	snap.Cluster.Policies = append(snap.Cluster.Policies, policy.Policy{
		Tier: policy.Admin, Name: "never", Namespaces: labels.Everything(), Subject: labels.Everything(), Ingress: &policy.Rules{{Action: policy.Deny, AllPeers: true, AllPorts: true}},
	})
	trace, err := planTrace(t, snap, "deploy/web", "api-0:8080")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := trace.Denials(); err == nil || !strings.Contains(err.Error(), "Admin policy never denies it, which a NetworkPolicy cannot override") {
		t.Error(err)
	}
	if trace.CheckAllowed(snap.Cluster) == nil || trace.CheckAllowed(shopCluster().Cluster) != nil {
		t.Error("CheckAllowed does not follow the policies of the given cluster")
	}
}

func TestTraceMentionsExpiryOfDecidingPolicy(t *testing.T) {
	snap := shopCluster()
	for i := range snap.Cluster.Policies {
		snap.Cluster.Policies[i].Window.Until = time.Unix(2000, 0).UTC()
	}
	trace, err := planTrace(t, snap, "den/thief-0", "api-0:8080")
	if err != nil {
		t.Fatal(err)
	}
	if got := resultText(trace.Complete(healthyResponses(trace), time.Unix(1000, 0))); !strings.Contains(got, " is enforced until 1970-01-01T00:33:20Z") {
		t.Error(got)
	}
}
