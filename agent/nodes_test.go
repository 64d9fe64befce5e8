package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	"github.com/kithnet/kith/policy/flow/observe"
)

// newAPINode returns a Node object with a creation time in Unix seconds.
func newAPINode(name string, created int64, address string, cidrs ...string) *corev1.Node {
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, CreationTimestamp: metav1.Unix(created, 0)},
		Spec:       corev1.NodeSpec{PodCIDRs: cidrs},
		Status:     corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: address}}},
	}
}

func (s *modelAPIServer) writeNode(t *testing.T, kind watch.EventType, node *corev1.Node) {
	t.Helper()
	object, err := runtime.DefaultUnstructuredConverter.ToUnstructured(node)
	if err != nil {
		t.Fatal(err)
	}
	s.write(kind, "nodes", &unstructured.Unstructured{Object: object})
}

// newAgentWithNodes is newAgentWatching for Nodes that do not change.
func newAgentWithNodes(t *testing.T, nodes ...*corev1.Node) *agent {
	t.Helper()
	return newAgentWatching(t.Context(), t, newPromptAPIServer("v1.36.0"), nodes...)
}

// newAgentWatching adds Nodes to api, and returns an agent for node n1 with only the parts that propagateNodes needs.
// client-go's fake cannot replace api, because its events have no resource version. After a second list, apiwatch takes
// such an event for one that the list has already delivered.
func newAgentWatching(ctx context.Context, t *testing.T, api *modelAPIServer, nodes ...*corev1.Node) *agent {
	t.Helper()
	for _, n := range nodes {
		api.writeNode(t, watch.Added, n)
	}
	client := kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://model.invalid", Transport: api, QPS: -1})
	log := slog.New(slog.DiscardHandler)
	live := overlaykube.New(client, "n1", log)
	store, err := ipam.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	a := newTestAgent()
	a.client = client
	a.startEnforcer(t, &fakeTable{})
	a.pods.ipam = store
	a.pods.hostRepairer = repair.New(log, veth.New(t.TempDir()), store)
	a.policy.nodeWatch = live
	a.policy.flowObserver = observe.New(observe.Options{})
	a.policy.conntrackLimiter = limiter.New(log, nil, conntrackLimitRules{a.policy.enforcer}, store.List)
	a.mesh.nodeWatch = live
	a.mesh.claims = engine.NewClaims(log, 7946)
	a.mesh.diskCache = &engine.Cache{}
	a.mesh.reservedRanges = engine.NewPodCIDRBoundsTracker(log, "n1", nil, func() ([]overlay.ReservedRange, error) { return nil, nil })
	a.mesh.reservedRanges.SetCluster(overlay.ClusterAddresses{ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12"), APIServers: kithtest.Addrs("192.0.2.10")})
	a.mesh.validatedNodes = engine.NewNodes(live, nil, a.mesh.reservedRanges.Get, a.mesh.claims)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan error)
	go func() { done <- live.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		<-done
		_ = store.Close()
	})
	if err := live.WaitSynced(ctx); err != nil {
		t.Fatal(err)
	}
	return a
}

// rulesetText returns the enforcer's compiled ruleset in nft syntax, after all updates queued so far.
func (a *agent) rulesetText() (table string) {
	a.withCompiler(func(c *compile.Compiler) { table = c.Ruleset().String() })
	return table
}

// TestConflictingPodCIDRIsRejected checks that a new Node whose pod CIDR overlaps addresses in use changes neither the
// nftables table nor the mesh's routes, and that the agent reports why.
func TestConflictingPodCIDRIsRejected(t *testing.T) {
	honest := []*corev1.Node{
		newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"), newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"), newAPINode("n3", 3, "192.0.2.3", "10.244.3.0/24"),
	}
	without := newAgentWithNodes(t, honest...)
	without.propagateNodes()
	want := without.rulesetText()
	if !strings.Contains(want, "10.244.3.0-10.244.3.255") {
		t.Fatalf("the cluster's own CIDRs are not in the table:\n%s", want)
	}
	for _, cidr := range []string{
		"0.0.0.0/0", "192.0.2.0/24", "192.0.2.3/32", "10.96.0.10/32", "169.254.169.254/32", "10.244.0.0/16", "10.244.1.128/25", "127.0.0.0/8",
		"192.0.2.10/32", // the API server's address
	} {
		t.Run(cidr, func(t *testing.T) {
			a := newAgentWithNodes(t, append(slices.Clone(honest), newAPINode("x", 9, "192.0.2.9", cidr))...)
			a.propagateNodes()
			got := a.rulesetText()
			// Ignore the new node's own address, which is expected in the table.
			got = strings.ReplaceAll(got, "\t\t\t192.0.2.9,\n", "")
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("the table changed (-want +got):\n%s", diff)
			}
			problems := a.mesh.validatedNodes.Grants().Problems
			if len(problems) != 1 || problems[0].Node != "x" || !strings.Contains(problems[0].Detail, "pod CIDR "+cidr+" refused: ") {
				t.Errorf("got problems %v, want one about the CIDR of node x", problems)
			}
			mesh, _ := overlay.Compute(overlay.Local{Name: "n1", ListenPort: 51820, UnderlayMTU: 1500}, a.mesh.validatedNodes.List(), nil, nil)
			if got := routedCIDRs(mesh); !slices.Equal(got, []string{"10.244.2.0/24", "10.244.3.0/24"}) {
				t.Errorf("got routes %v, want only those to n2 and n3", got)
			}
		})
	}
}

func routedCIDRs(m overlay.Mesh) (out []string) {
	for _, r := range m.Routes {
		out = append(out, r.CIDR.String())
	}
	return out
}

// TestNewNodePodCIDRIsAddedToNftablesEvenIfAgentHasNotJoinedMesh checks that a new Node's pod CIDR is added to the
// nftables sets even if this node has not joined the mesh, for example because the gossip key is missing.
// A Node joins in every second of several watches, including the instants at which a watch is renewed.
func TestNewNodePodCIDRIsAddedToNftablesEvenIfAgentHasNotJoinedMesh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := newPromptAPIServer("v1.36.0")
		start := time.Now()
		a := newAgentWatching(t.Context(), t, api, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"))
		go func() {
			if err := a.watchNodes(t.Context()); err != nil {
				t.Error(err)
			}
		}()
		for i := 2; i < 100; i++ {
			time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second)))
			api.writeNode(t, watch.Added, newAPINode(fmt.Sprint("n", i), int64(i), fmt.Sprint("192.0.2.", i), fmt.Sprintf("10.244.%d.0/24", i)))
			synctest.Wait()
			if got, want := a.rulesetText(), fmt.Sprintf("10.244.%[1]d.0-10.244.%[1]d.255", i); !strings.Contains(got, want) {
				t.Fatalf("got the ruleset\n%s\nwant it to contain %s", got, want)
			}
		}
	})
}

// TestRejectedLocalPodCIDRIsNotUsed checks that a node whose own pod CIDR is rejected allocates no pod IPs from it, and
// reports why.
func TestRejectedLocalPodCIDRIsNotUsed(t *testing.T) {
	a := newAgentWithNodes(t, newAPINode("n1", 9, "192.0.2.1", "192.0.2.0/24"), newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"))
	a.propagateNodes()
	if table := a.rulesetText(); strings.Contains(table, "192.0.2.0-") {
		t.Errorf("the table has the CIDR:\n%s", table)
	}
	if got := a.mesh.podCIDRRejection(); !strings.Contains(got, "pod CIDR 192.0.2.0/24 refused: ") {
		t.Errorf("got the reason %q, want one that names the CIDR", got)
	}
	if err := a.pods.ipam.Available(); err == nil {
		t.Error("IPAM has free IPs, want none")
	}
}

// TestPodCIDRRejectedLaterIsRemovedFromRuleset covers a pod CIDR that is accepted while the Service CIDR is unknown,
// and then turns out to overlap it. The pod CIDR must be removed from the table, unlike the CIDR of a deleted Node,
// which is retained.
func TestPodCIDRRejectedLaterIsRemovedFromRuleset(t *testing.T) {
	a := newAgentWithNodes(t, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"), newAPINode("x", 9, "192.0.2.9", "10.96.0.0/24"))
	a.mesh.reservedRanges.SetCluster(overlay.ClusterAddresses{})
	a.propagateNodes()
	if table := a.rulesetText(); !strings.Contains(table, "10.96.0.0-10.96.0.255") {
		t.Fatalf("the CIDR is missing from the table although the Service CIDR is unknown:\n%s", table)
	}
	a.mesh.reservedRanges.SetCluster(overlay.ClusterAddresses{ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12")})
	a.propagateNodes()
	if table := a.rulesetText(); strings.Contains(table, "10.96.0.0-10.96.0.255") {
		t.Errorf("the rejected CIDR is still in the table:\n%s", table)
	}
}

// TestPodStatusIPOutsideItsNodeIsIgnored checks that an IP in a pod's status is ignored if it belongs to another node
// or the pod has no node, whether nodes or pods arrive first. Otherwise a forged status could block the local pod that
// really has the IP.
func TestPodStatusIPOutsideItsNodeIsIgnored(t *testing.T) {
	put := func(name, node, address string) identity.PodChange {
		return identity.PodChange{Put: []identity.Pod{{Namespace: "a", Name: name, UID: name, Node: node, Labels: map[string]string{"name": name}, Addresses: kithtest.Addrs(address)}}}
	}
	pods := []identity.PodChange{put("honest", "n2", "10.244.2.5"), put("liar", "n1", "10.244.2.5"), put("nowhere", "", "10.244.2.6"), put("mirror", "n2", "10.244.1.7")}
	for name, nodesFirst := range map[string]bool{"nodes first": true, "pods first": false} {
		t.Run(name, func(t *testing.T) {
			a := newAgentWithNodes(t, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"), newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"))
			if nodesFirst {
				a.propagateNodes()
				a.rulesetText()
			}
			for _, p := range pods {
				a.policy.input.Pods(p)
			}
			if !nodesFirst {
				a.rulesetText()
				a.propagateNodes()
			}
			a.withCompiler(func(c *compile.Compiler) {
				for address, claimed := range map[string]bool{"10.244.2.5": true, "10.244.2.6": false, "10.244.1.7": false} {
					mine := compile.Attachment{Pod: identity.PodKey{Namespace: "a", Name: "mine"}, Addresses: kithtest.Addrs(address)}
					if got := c.HasIPConflict(mine); got != claimed {
						t.Errorf("%s claimed by another pod: got %t, want %t", address, got, claimed)
					}
				}
				if c.HasIPConflict(compile.Attachment{Pod: identity.PodKey{Namespace: "a", Name: "honest"}, Addresses: kithtest.Addrs("10.244.2.5")}) {
					t.Error("a forged pod status claims the IP of a pod on another node")
				}
			})
			problems := agentapi.ProblemTexts(a.policy.input.Problems())
			if len(problems) != 3 || !strings.HasPrefix(problems[0], "pod a/liar: its status lists the IPs [10.244.2.5], but not all of them are in the pod CIDRs of node n1") {
				t.Errorf("got problems %q, want three, the first about a/liar", problems)
			}
		})
	}
}

// TestCompilerNetworkHasAllNodeAddresses checks that the compiler gets each node's verified and reported addresses, pod
// CIDRs and mesh IPs.
func TestCompilerNetworkHasAllNodeAddresses(t *testing.T) {
	nodes := []overlay.Node{
		{Name: "n1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64"), Addresses: kithtest.Addrs("192.0.2.1")},
		{Name: "n2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), Addresses: kithtest.Addrs("192.0.2.2"), UnverifiedIPs: kithtest.Addrs("198.51.100.2")},
	}
	got := compilerNetwork("n1", nodes, nil)
	want := []policy.Node{
		{Name: "n1", PodCIDRs: nodes[0].PodCIDRs, Addresses: nodes[0].Addresses, MeshIPs: kithtest.Addrs("10.244.1.1", "fd00:1::1")},
		{Name: "n2", PodCIDRs: nodes[1].PodCIDRs, Addresses: nodes[1].Addresses, UnverifiedIPs: nodes[1].UnverifiedIPs, MeshIPs: kithtest.Addrs("10.244.2.1")},
	}
	if diff := cmp.Diff(want, got.Nodes, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); diff != "" || got.Node != "n1" {
		t.Errorf("node %q, nodes (-want +got):\n%s", got.Node, diff)
	}
}

// TestAgentAndCLITranslateNodeAlike checks that `kith policy matrix` derives the same policy.Node from a Node object as
// the agent does.
func TestAgentAndCLITranslateNodeAlike(t *testing.T) {
	const annotation = `, "annotations": {"kith.network/addresses": "%s192.0.2.1,2001:db8::1,198.51.100.1"}`
	for annotations, tc := range map[string]struct {
		wantAddressCount int
		claimedAddrs     []netip.Addr
	}{``: {2, nil}, fmt.Sprintf(annotation, ""): {3, kithtest.Addrs("192.0.2.1")}, fmt.Sprintf(annotation, "10.50.0.1,"): {4, kithtest.Addrs("10.50.0.1")}} {
		text := `{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {"zone": "z"}` + annotations + `},
"spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24", "fd00:1::/64"]},
"status": {"addresses": [{"type": "ExternalIP", "address": "198.51.100.1"}, {"type": "InternalIP", "address": "192.0.2.1"},
{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "2001:db8::1"}]}}`
		var node corev1.Node
		if err := json.Unmarshal([]byte(text), &node); err != nil {
			t.Fatal(err)
		}
		offline, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(text)})
		if err != nil {
			t.Fatal(err)
		}
		seen := overlaykube.ToMeshNode(&node)
		seen.EndpointIPs = tc.claimedAddrs
		online := compilerNetwork("n1", overlay.Grant(overlay.PodCIDRBounds{}, []overlay.Node{seen}, nil).Nodes, nil).Nodes
		if diff := cmp.Diff(online, offline.Cluster.Nodes, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); diff != "" || len(online[0].Addresses) != tc.wantAddressCount {
			t.Errorf("the agent has the addresses %v (-agent +offline):\n%s", online[0].Addresses, diff)
		}
	}
}
