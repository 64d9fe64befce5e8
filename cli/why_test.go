package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/why"
)

// TestWhyOutputMatchesGoldenAndDocs checks the text that `kith why` prints for various agent responses, and that the
// examples in docs/operations/connectivity.md are current.
func TestWhyOutputMatchesGoldenAndDocs(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	texts := map[string][]byte{}
	for path, list := range exampleClusterLists(t) {
		text, err := json.Marshal(list)
		if err != nil {
			t.Fatal(err)
		}
		texts[path] = text
	}
	snapshot := cluster.Snapshot{
		Namespaces: texts["/api/v1/namespaces"], Nodes: texts["/api/v1/nodes"], Pods: texts["/api/v1/pods"],
		NetworkPolicies: texts["/apis/networking.k8s.io/v1/networkpolicies"], Services: texts["/api/v1/services"],
		EndpointSlices: texts["/apis/discovery.k8s.io/v1/endpointslices"], ServiceCIDRs: texts["/apis/networking.k8s.io/v1/servicecidrs"],
	}
	model, err := whycmd.ToWhySnapshot(snapshot)
	if err != nil {
		t.Fatal(err)
	}
	first := healthyReport("node-1")
	first.Peers = []agentapi.Peer{{Node: "node-2", LastHandshake: now.Add(-40 * time.Second)}}
	first.Device.MTU = 1420
	first.TunnelPaths = []agentapi.TunnelPath{{Node: "node-2", RoundTrip: 310 * time.Microsecond, MTU: 1420}}
	passed := func(kind agentapi.CheckKind, detail string) agentapi.Check {
		return agentapi.Check{Kind: kind, Result: agentapi.CheckPassed, Detail: detail}
	}
	const inPod = "the pod's interface, routes and firewall"
	sends := []agentapi.Check{
		passed(agentapi.CheckSource, inPod), passed(agentapi.CheckRoute, "route (dev kith0) and return route (dev kith-3f9a61c07e)"),
		passed(agentapi.CheckFirewall, "other firewalls"), passed(agentapi.CheckTunnel, "node-2 responds to a ping through the tunnel"),
	}
	receives := []agentapi.Check{
		passed(agentapi.CheckRoute, "route (dev kith-b2047d5e18) and return route (dev kith0)"), sends[2], passed(agentapi.CheckDestination, inPod),
	}
	passes := why.Response{Report: &first, NodeTrace: &agentapi.NodeTrace{Accepted: true, Checks: sends, Encrypted: new(true)}}
	listens := why.Response{Report: new(healthyReport("node-2")), NodeTrace: &agentapi.NodeTrace{Accepted: true, Listening: new(true), Checks: receives}}
	notListening := why.Response{Report: new(healthyReport("node-2")), NodeTrace: &agentapi.NodeTrace{Accepted: true, Listening: new(false), Checks: receives}}
	drops := why.Response{Report: new(healthyReport("node-2")), NodeTrace: &agentapi.NodeTrace{DroppedBy: "node-2 forward in_ef6c2a8d5bcd2c01cfe81830f6e4be34: counter drop comment \"shop/api-from-web\"", Listening: new(true), Checks: receives}}
	unanswered := agentapi.NodeTrace{Accepted: true, Encrypted: new(true), Checks: append(sends[:3:3], agentapi.Check{Kind: agentapi.CheckTunnel, Result: agentapi.CheckFailed, Detail: "node-2 does not respond to a ping through the tunnel"})}
	unreachable := why.Response{Error: "exec in pod kith-x: no response within 10s"}
	drops.Report.Peers = []agentapi.Peer{{Node: "node-1", LastHandshake: now}}
	silent, fenced := healthyReport("node-1"), agentapi.NodeTrace{Accepted: true, Listening: new(true)}
	silent.Peers, silent.TunnelPaths = first.Peers, []agentapi.TunnelPath{{Node: "node-2", SilentSince: now.Add(-25 * time.Second)}}
	fenced.Checks = []agentapi.Check{{Kind: agentapi.CheckFirewall, Result: agentapi.CheckFailed, Detail: "nftables chain inet fence FWD has policy drop, and no rule accepts the connection"}, receives[2]}
	page, err := os.ReadFile("../docs/operations/connectivity.md")
	if err != nil {
		t.Fatal(err)
	}
	const allLines = 1000
	for _, tt := range []struct {
		name, args      string
		answers         []why.Response
		documentedLines int // number of leading lines that the docs show, including the command
	}{
		{"passes", "deploy/web svc/api:80", []why.Response{passes, listens}, allLines},
		{"denied", "den/thief shop/api-0:8080 --suggest", []why.Response{passes, drops}, 2},
		{"deaf", "deploy/web svc/api:admin", []why.Response{passes, notListening}, 2},
		{"differs", "den/thief svc/api:80", []why.Response{passes, listens}, 0},
		{"port", "deploy/web api-0:443", []why.Response{passes, drops}, 2},
		{"nodeport", "203.0.113.7 node/node-1:30080", []why.Response{passes, drops}, 0},
		{"pending", "deploy/web svc/late", nil, 2},
		{"nobody", "deploy/web 10.244.2.99:80", []why.Response{passes, listens}, 0},
		{"outside", "deploy/web 198.51.100.9:443", []why.Response{passes}, 0},
		{"gone", "deploy/web 10.96.0.99:80", []why.Response{passes}, 0},
		{"firewall", "deploy/web svc/api:80", []why.Response{passes, {Report: listens.Report, NodeTrace: &fenced}}, 2},
		{"down", "deploy/web svc/api:80", []why.Response{{Report: &silent, NodeTrace: &unanswered}, unreachable}, 0},
		{"probe", "deploy/web api-0:8080 --probe", []why.Response{passes, listens}, 0},
		{"silent", "deploy/web svc/api:80", []why.Response{passes, unreachable}, 2},
	} {
		args := strings.Fields(tt.args)
		q := why.Query{}
		q.From, _ = why.ParseTarget(args[0], "shop")
		q.To, q.Port, _ = why.ParseDestination(args[1], "shop")
		j, err := model.FindPath(q)
		if err != nil || len(j.Requests()) != len(tt.answers) {
			t.Errorf("%s: got %d agent requests and error %v, want %d", tt.name, len(j.Requests()), err, len(tt.answers))
			continue
		}
		var out bytes.Buffer
		out.WriteString("$ kith why -n shop " + tt.args + "\n")
		result := j.Complete(withFlowDetails(model, j, tt.answers), now)
		if strings.HasSuffix(tt.args, "--probe") {
			result = j.CompleteWithProbe(result, agentapi.Probe{Outcome: agentapi.ProbeFailed, Detail: "no response within 4s"})
		}
		whycmd.Print(&out, result)
		if strings.HasSuffix(tt.args, "--suggest") {
			_, stdout, _ := runKith(t, append([]string{"why", "-n", "shop", "--kubeconfig", fakeAPIServer(t, http.StatusNotFound, exampleListsWithNamespacedPods(t))}, args...)...)
			out.WriteString(stdout[max(strings.Index(stdout, "\nThis would allow it"), 0):])
		}
		checkGolden(t, "testdata/why/"+tt.name+".golden", out.Bytes())
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		if shown := strings.Join(lines[:min(tt.documentedLines, len(lines))], "\n"); !strings.Contains(string(page), shown) {
			t.Errorf("docs/operations/connectivity.md does not contain this output:\n%s", shown)
		}
	}
}

// exampleListsWithNamespacedPods adds the pods of each namespace, which --suggest lists, to exampleClusterLists.
func exampleListsWithNamespacedPods(t *testing.T) map[string]any {
	lists := exampleClusterLists(t)
	pods := lists["/api/v1/pods"].(map[string]any)["items"].([]any)
	for _, namespace := range []string{"den", "shop"} {
		isElsewhere := func(pod any) bool { return pod.(map[string]any)["metadata"].(map[string]any)["namespace"] != namespace }
		lists["/api/v1/namespaces/"+namespace+"/pods"] = map[string]any{"apiVersion": "v1", "kind": "PodList", "items": slices.DeleteFunc(slices.Clone(pods), isElsewhere)}
	}
	return lists
}

// withFlowDetails completes canned agent responses with the fields that depend on the traced flow: the names of the
// source and destination pods, and the DNAT check.
func withFlowDetails(w why.Snapshot, j why.Trace, responses []why.Response) []why.Response {
	pods := map[netip.Addr]string{}
	for _, p := range w.Pods {
		for _, a := range p.Addresses {
			pods[a] = p.String()
		}
	}
	for i, ask := range j.Requests() {
		if responses[i].NodeTrace == nil {
			continue
		}
		p, f := *responses[i].NodeTrace, ask.Flow
		p.SourcePod, p.DestinationPod = pods[f.Source], pods[f.Destination]
		if f.Via.IsValid() {
			detail := fmt.Sprintf("DNAT from %s to %s:%d", f.Via, f.Destination, f.Port)
			p.Checks = append([]agentapi.Check{{Kind: agentapi.CheckNAT, Result: agentapi.CheckPassed, Detail: detail}}, p.Checks...)
		}
		responses[i].NodeTrace = &p
	}
	return responses
}

// TestWhyCommandUsesAPIObjectsIfAgentsAreUnreachable checks the output and exit code of `kith why` when the API server
// responds but the agents do not.
func TestWhyCommandUsesAPIObjectsIfAgentsAreUnreachable(t *testing.T) {
	kubeconfig := fakeAPIServer(t, http.StatusNotFound, exampleListsWithNamespacedPods(t))
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"den/thief shop/api-0:8080", "✗ ingress  node-2: shop/api-0 is isolated for ingress by shop/api-from-web", exitBlocked},
		{"den/thief shop/api-0:8080 -o json", `"verdict": "stops"`, exitBlocked},
		{"-n shop deploy/web 10.96.0.99:80", "no Service has the address 10.96.0.99", exitBlocked},
		{"-n shop deploy/web svc/api:80", "the policies allow it, but node node-1 was not checked: ", exitUnknown},
		{"den/thief shop/api-0:8080 --suggest", "  ingress:\n  - from:\n    - namespaceSelector:\n        matchLabels:\n          kubernetes.io/metadata.name: den\n", exitBlocked},
		{"den/thief shop/api-0:8080 --suggest -o json", `"suggested": [`, exitBlocked},
		{"shop/nobody shop/api-0", "kith why: pod shop/nobody: not found", exitUsage},
		{"shop/api-0", "a source and a destination, such as shop/web shop/api:8080", exitUsage},
		{"shop/api-0 x/", `invalid endpoint "x/": use NS/POD`, exitUsage},
		{"--local shop/a shop/b:80", "--local requires two IP addresses", exitUsage},
		{"--via 10.96.0.1:80 shop/a shop/b:80", "--via requires --local", exitUsage},
		{"203.0.113.7 node/node-1:30080 --probe", "? probe    not sent: the source is outside the cluster", exitBlocked},
	} {
		code, stdout, stderr := runKith(t, append([]string{"why", "--kubeconfig", kubeconfig}, strings.Fields(tt.args)...)...)
		if code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
			t.Errorf("%s: code %d, lacks %q\n%s%s", tt.args, code, tt.want, stdout, stderr)
		}
	}
}

// TestMalformedObjectsDoNotBreakCommands checks that the commands that read a cluster still work, whatever objects the
// API server has accepted from a tenant or a kubelet.
func TestMalformedObjectsDoNotBreakCommands(t *testing.T) {
	const policiesPath = "/apis/networking.k8s.io/v1/networkpolicies"
	var peers strings.Builder
	for i := range 40 {
		fmt.Fprintf(&peers, "{namespaceSelector: {matchExpressions: [{key: k%d, operator: DoesNotExist}]}}, ", i)
	}
	large := "spec: {podSelector: {}, ingress: [{from: [" + peers.String() + "]}]}"
	for _, tt := range []struct{ name, path, object, wantInWhyOutput, wantInCheckOutput string }{
		{name: "a pod without a node", path: "/api/v1/pods", object: "metadata: {name: x, namespace: den}"},
		{name: "a template in a pod", path: "/api/v1/pods", object: `metadata: {name: x, namespace: den, annotations: {a: '{{ template "a" }}'}}, spec: {nodeName: node-1}`},
		{name: "a node with an invalid address", path: "/api/v1/nodes", object: "metadata: {name: x}, status: {addresses: [{type: ExternalIP, address: none}]}", wantInCheckOutput: "Node x (status.addresses[0]"},
		{
			name: "a policy that only older API servers accept", path: policiesPath, wantInCheckOutput: "NetworkPolicy den/x (spec.ingress[0].from[0].ipBlock.cidr",
			object: "metadata: {name: x, namespace: den}, spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.1/24}}]}]}",
		},
		{name: "a policy that exceeds the size limit", path: policiesPath, object: "metadata: {name: x, namespace: den}, " + large, wantInCheckOutput: "NetworkPolicy den/x (spec.ingress[0]: "},
		{name: "an oversized policy that would allow the connection", path: policiesPath, object: "metadata: {name: x, namespace: shop}, " + large, wantInWhyOutput: "shop/x is not enforced as written: spec.ingress[0]: "},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var object any
			if err := yaml.Unmarshal([]byte("{"+tt.object+"}"), &object); err != nil {
				t.Fatal(err)
			}
			all := exampleClusterLists(t)
			list := all[tt.path].(map[string]any)
			list["items"] = append(list["items"].([]any), object)
			kubeconfig := fakeAPIServer(t, http.StatusNotFound, all)
			for args, want := range map[string]string{
				"why den/thief shop/api-0:8080":                                 tt.wantInWhyOutput,
				"policy check --from den/thief --to shop/api-0 --port 8080/TCP": tt.wantInCheckOutput,
			} {
				code, stdout, stderr := runKith(t, append(strings.Fields(args), "--kubeconfig", kubeconfig)...)
				if !strings.Contains(stdout, "no rule allows it") || !strings.Contains(stdout+stderr, want) || tt.wantInWhyOutput == "" && strings.Contains(stdout, "as written") {
					t.Errorf("%s: code %d, want a denial and %q\n%s%s", args, code, want, stdout, stderr)
				}
			}
		})
	}
}

func TestLocalWhyCommandPassesEveryFieldOfFlowToAgent(t *testing.T) {
	traced := make(chan agentapi.Flow, 1)
	socket := startFakeAgent(t, func(w http.ResponseWriter, r *http.Request) {
		if f, err := agentapi.ParseFlow(r.URL.Query()); err == nil {
			traced <- f
			_ = json.NewEncoder(w).Encode(agentapi.NodeTrace{Accepted: true})
		}
	})
	for _, want := range []agentapi.Flow{{}, {Untracked: true}, {ViaSourceNodePort: true}, {Via: netip.MustParseAddrPort("10.96.0.1:80")}} {
		want.Source, want.Destination = netip.MustParseAddr("10.244.1.2"), netip.MustParseAddr("10.96.0.10")
		want.Protocol, want.Port = uint8(identity.UDP), 53
		args := append([]string{"why", "--local", "--socket", socket, "10.244.1.2", "10.96.0.10:53/UDP"}, whycmd.FlowFlags(want)...)
		if code, _, stderr := runKith(t, args...); code != 0 {
			t.Fatalf("%q: got code %d, want 0: %s", args, code, stderr)
		}
		if got := <-traced; got != want {
			t.Errorf("got the flow %+v, want %+v", got, want)
		}
	}
}

// TestLocalWhyCommandPrintsAgentVerdict checks that `kith why --local` prints this node's verdict for a flow between
// two IP addresses.
func TestLocalWhyCommandPrintsAgentVerdict(t *testing.T) {
	socket := startFakeAgent(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case agentapi.StatusPath:
			_ = json.NewEncoder(w).Encode(agentapi.Report{Node: "node-1"})
			return
		case stream.Path:
			var q flow.Query
			if err := json.Unmarshal([]byte(r.URL.Query().Get("query")), &q); err != nil || q.Port != 81 {
				return
			}
			_ = json.NewEncoder(w).Encode(flow.Record{Node: "node-1", Verdict: flow.Denied, Direction: flow.Egress, Protocol: q.Protocol + " of " + q.From[1] + " to " + q.To[0]})
			return
		}
		f, err := agentapi.ParseFlow(r.URL.Query())
		if err != nil {
			t.Error(err)
		}
		p := agentapi.NodeTrace{Accepted: f.Port == 80, Source: netip.MustParseAddr("10.244.1.1")}
		if !p.Accepted {
			p.Obstacles = []string{"another firewall drops"}
			p.DroppedBy = "a rule"
		}
		_ = json.NewEncoder(w).Encode(p)
	})
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"10.244.1.2 10.244.2.3:80", "on this node accepts it", 0},
		{"10.244.1.2 10.244.2.3:81/UDP", "on this node drops it: a rule", exitBlocked},
		{"10.244.1.2 10.244.2.3:81/UDP", "\nanother firewall drops\n", exitBlocked},
		{"10.244.1.2 10.244.2.3:81/UDP", "17 of 10.244.1.1 to 10.244.2.3  denied at egress", exitBlocked},
		{"fd00::1 [fd00::2]:icmp -o json", `"passes": false`, exitBlocked},
		{"fd00::1 [fd00::2]:icmp -o json", `"node": "node-1"`, exitBlocked},
	} {
		code, stdout, stderr := runKith(t, append([]string{"why", "--local", "--socket", socket}, strings.Fields(tt.args)...)...)
		if code != tt.code || !strings.Contains(stdout, tt.want) {
			t.Errorf("%s: code %d, lacks %q\n%s%s", tt.args, code, tt.want, stdout, stderr)
		}
	}
}
