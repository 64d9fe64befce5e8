package trial

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// testPorts is the number of ports, starting at 1, that the test's policies distinguish.
const testPorts = 3

// recordingCluster is a fake API server that records every state that a node could see. It has a pod and a node for
// each combination of the labels a and b.
type recordingCluster struct {
	t      *testing.T
	client *cluster.Client
	api    fakeAPIServer
	pods   []identity.Pod
	now    time.Time
	// pending has the states since the nodes last caught up. A node may have each kind from a different one.
	pending, visible []storedState
	writesLeft       int // further writes are refused; negative for no limit
}

type storedState struct {
	namespaced, clusterWide []policy.Policy
	firewalls               []nodefirewall.NodeFirewall
}

func newRecordingCluster(t *testing.T) *recordingCluster {
	c := &recordingCluster{t: t, api: fakeAPIServer{}, now: time.Unix(4_000_000_000, 0).UTC(), writesLeft: -1, pending: []storedState{{}}}
	for i, set := range []map[string]string{{}, {"a": "x"}, {"b": "x"}, {"a": "x", "b": "x"}} {
		ip := netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})
		c.pods = append(c.pods, identity.Pod{Namespace: "shop", Name: fmt.Sprint(i), Labels: set, Addresses: []netip.Addr{ip}})
		u := &unstructured.Unstructured{}
		u.SetLabels(set)
		c.api[fmt.Sprint("/api/v1/namespaces/shop/pods/", i)], c.api[fmt.Sprint("/api/v1/nodes/", i)] = u, u
	}
	var err error
	c.client, err = cluster.New(&rest.Config{Host: "http://127.0.0.1", Transport: c}, 0)
	c.must(err)
	return c
}

func (c *recordingCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *recordingCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	isWrite := r.Method != http.MethodGet && !r.URL.Query().Has("dryRun")
	if isWrite && c.writesLeft == 0 {
		return nil, context.Canceled
	}
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	c.api.ServeHTTP(w, r)
	if isWrite {
		c.writesLeft--
		s := c.state()
		c.pending = append(c.pending, s)
		for _, earlier := range c.pending {
			lagging := s
			if strings.Contains(r.URL.Path, "/namespaces/") {
				lagging.clusterWide = earlier.clusterWide
			} else if strings.Contains(r.URL.Path, "/clusternetworkpolicies") {
				lagging.namespaced = earlier.namespaced
			}
			c.visible = append(c.visible, lagging)
		}
	}
	return w.Result(), nil
}

func (c *recordingCluster) state() (s storedState) {
	for _, u := range c.api {
		switch u.GetKind() {
		case "NetworkPolicy":
			var object networkingv1.NetworkPolicy
			c.must(runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &object))
			p, _ := kube.Translate(&object)
			s.namespaced = append(s.namespaced, p)
		case "ClusterNetworkPolicy":
			var object policyv1alpha2.ClusterNetworkPolicy
			c.must(runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &object))
			p, problems := kube.TranslateCluster(&object)
			if len(problems) > 0 {
				c.t.Fatal(problems)
			}
			s.clusterWide = append(s.clusterWide, p)
		case nodefirewall.Kind:
			text, err := u.MarshalJSON()
			c.must(err)
			withIntegers := &unstructured.Unstructured{}
			c.must(withIntegers.UnmarshalJSON(text))
			s.firewalls = append(s.firewalls, nodefirewall.Parse(withIntegers))
		}
	}
	return s
}

// catchUp reports the current state as that of the only node.
func (c *recordingCluster) catchUp(context.Context) ([]cluster.NodeStatus, error) {
	s, report := c.state(), &agentapi.Report{}
	c.pending = []storedState{s}
	for _, p := range slices.Concat(s.namespaced, s.clusterWide) {
		report.Audit.Windows = append(report.Audit.Windows, agentapi.EnforcementWindow{Policy: p.Key().String(), From: p.Window.From, Until: p.Window.Until})
	}
	return []cluster.NodeStatus{{Node: "n1", Report: report}}, nil
}

// newTrial returns a trial of objects, given as specs by name. Each trial starts a second after the previous one.
func (c *recordingCluster) newTrial(specs map[string]string) *trial {
	c.now = c.now.Add(time.Second)
	c.pending = []storedState{c.state()}
	tr := &trial{Client: c.client, startedAt: c.now, expiry: c.now.Add(time.Hour), out: io.Discard, reports: c.catchUp}
	tr.firstExpiry = time.Now().Add(time.Hour)
	for _, name := range slices.Sorted(maps.Keys(specs)) {
		key, header := policy.Name{Name: name}, "apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy"
		isFirewall := strings.Contains(specs[name], "nodeSelector")
		if isFirewall {
			header = "apiVersion: kith.network/v1alpha1, kind: NodeFirewall"
		} else if !strings.Contains(specs[name], "tier") {
			key.Namespace = "shop"
		}
		o, err := newTrialPolicy(key, fmt.Appendf(nil, "{%s, metadata: {name: %s}, spec: {%s}}", header, name, specs[name]))
		c.must(err)
		if isFirewall {
			o.resource, o.firewall = cluster.NodeFirewalls(), &nodefirewall.NodeFirewall{}
		}
		tr.policies = append(tr.policies, o)
	}
	return tr
}

// verdicts returns whether a state allows each of the test's connections at the given time.
func (c *recordingCluster) verdicts(s storedState, at time.Time) (all []bool) {
	enforced := slices.DeleteFunc(slices.Concat(s.namespaced, s.clusterWide), func(p policy.Policy) bool { return !p.Window.Contains(at) })
	world := policy.Cluster{Pods: c.pods, Namespaces: []identity.Namespace{{Name: "shop"}}, Policies: enforced}
	for i, pod := range c.pods {
		firewall := nodefirewall.Enforced(nodefirewall.Select(s.firewalls, pod.Labels), nodefirewall.Network{}, at)
		from, to := c.pods[(i+1)%len(c.pods)].Addresses[0], pod.Addresses[0]
		for port := uint16(1); port <= testPorts; port++ {
			v := policy.Decide(world, policy.Flow{Source: from, Destination: to, Protocol: identity.TCP, Port: port})
			server := netip.AddrPortFrom(to, port)
			atNode := firewall.Decide(nodefirewall.Connection{Client: from, Protocol: identity.TCP, Dialed: server, Server: server})
			all = append(all, v.Egress.Allowed, v.Ingress.Allowed, atNode.Allowed)
		}
	}
	return all
}

// checkStep runs a step of a trial. No state in between may change a verdict that is the same before and after the
// step, either now or after an expiry.
func (c *recordingCluster) checkStep(name string, tr *trial, step func(context.Context) error) {
	c.t.Helper()
	first := c.state()
	c.visible = nil
	c.must(step(c.t.Context()))
	for _, at := range []time.Time{tr.startedAt, tr.expiry.Add(-time.Second), tr.expiry} {
		before, after := c.verdicts(first, at), c.verdicts(c.state(), at)
		for _, s := range c.visible {
			for i, allowed := range c.verdicts(s, at) {
				if before[i] == after[i] && allowed != before[i] {
					c.t.Fatalf("%s, %s after the start: connection %d: got allowed %t, want %t", name, at.Sub(tr.startedAt), i, allowed, before[i])
				}
			}
		}
	}
	c.checkNoObjectNamed("kith-bridge")
}

func (c *recordingCluster) checkNoObjectNamed(part string) {
	c.t.Helper()
	for path := range c.api {
		if strings.Contains(path, part) {
			c.t.Fatalf("got the object %s, want none", path)
		}
	}
}

// randomSpecs returns specs by name. The first letter of a name is the object's kind: n, c or f.
func randomSpecs(r *rand.Rand, names []string) map[string]string {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	rules := func(format string) string {
		return pick("", fmt.Sprintf(format, 1+r.IntN(testPorts)), fmt.Sprintf(format, 1+r.IntN(testPorts)))
	}
	const portRule = "{ports: [{port: %d, protocol: TCP}]}"
	specs := map[string]string{}
	for i, name := range names {
		selector := pick("{}", "{matchLabels: {a: x}}", "{matchLabels: {b: x}}", "{matchExpressions: [{key: a, operator: DoesNotExist}]}")
		switch {
		case r.IntN(4) == 0:
		case name[0] == 'n':
			specs[name] = fmt.Sprintf("podSelector: %s, policyTypes: [%s], ingress: [%s], egress: [%s]",
				selector, pick("Ingress", "Egress", "Ingress, Egress"), rules(portRule), rules(portRule))
		case name[0] == 'f':
			specs[name] = fmt.Sprintf("nodeSelector: %s, ingress: [%s]", selector, rules(portRule))
		default:
			specs[name] = fmt.Sprintf("tier: %s, priority: %d, subject: {pods: {namespaceSelector: {}, podSelector: %s}}, "+
				"ingress: [{action: %s, from: [{namespaces: {}}], %s}]", pick("Admin", "Baseline"), 10*r.IntN(9)+i, selector,
				pick("Accept", "Deny"), rules("protocols: [{tcp: {destinationPort: {number: %d}}}]"))
		}
	}
	return specs
}

// TestNoWriteChangesAVerdictThatOldAndNewPoliciesShare checks every state in which a slow node or a killed command can
// stop, while random sets are applied, kept and undone.
func TestNoWriteChangesAVerdictThatOldAndNewPoliciesShare(t *testing.T) {
	for _, kinds := range []string{"n1 n2 n3 n4", "c1 c2 c3 n1 n2", "f1 f2 f3"} {
		for seed := range testscale.Seeds(t, 3) {
			t.Run(fmt.Sprint(kinds, " seed ", seed), func(t *testing.T) {
				c, r := newRecordingCluster(t), rand.New(rand.NewPCG(seed, 0))
				for range 3 {
					specs := randomSpecs(r, strings.Fields(kinds))
					if r.IntN(4) == 0 { // an earlier trial of the same objects is still running
						c.must(c.newTrial(specs).start(t.Context()))
					}
					tr := c.newTrial(specs)
					c.checkStep("apply", tr, tr.start)
					if r.IntN(3) == 0 {
						c.checkStep("undo", tr, tr.undo)
					} else {
						c.checkStep("keep", tr, tr.makePermanent)
					}
					c.checkNoObjectNamed(copySuffix)
				}
			})
		}
	}
}

func egressSpec(rule string) string {
	return "podSelector: {}, policyTypes: [Egress], egress: [" + rule + "]"
}

func adminSpec(action string) string {
	return "tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: [{action: " + action + ", from: [{namespaces: {}}]}]"
}

func TestRepeatedCommandCleansUpAfterAnInterruptedOne(t *testing.T) {
	old := map[string]string{"guard": adminSpec("Deny")}
	specs := map[string]string{"guard": adminSpec("Accept"), "dns": egressSpec("{ports: [{port: 1}]}"), "web": egressSpec("{ports: [{port: 2}]}")}
	applyAndKeep := func(tr *trial) error {
		if err := tr.start(t.Context()); err != nil || !tr.hasApplied() {
			return err
		}
		return tr.makePermanent(t.Context())
	}
	for writes, finished := 0, false; !finished; writes++ {
		c := newRecordingCluster(t)
		c.must(applyAndKeep(c.newTrial(old)))
		c.writesLeft = writes
		finished = applyAndKeep(c.newTrial(specs)) == nil
		c.writesLeft = -1
		c.must(applyAndKeep(c.newTrial(specs)))
		c.checkNoObjectNamed("kith-bridge")
		c.checkNoObjectNamed(copySuffix)
	}
}

func TestNetworkPolicyWaitsForANodeThatLacksTheAdminPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRecordingCluster(t)
		tr := c.newTrial(map[string]string{"guard": adminSpec("Accept"), "deny": egressSpec("")})
		tr.reports = func(context.Context) ([]cluster.NodeStatus, error) {
			return []cluster.NodeStatus{{Node: "slow", Report: &agentapi.Report{}}}, nil
		}
		if err := tr.start(t.Context()); !errorMatches(err, "preceding changes: slow") {
			t.Errorf("got %v, want an error that names the node", err)
		}
		c.checkNoObjectNamed("deny")
	})
}

func TestTrialThatWouldExceedTheDomainLimitWritesNothing(t *testing.T) {
	const peer = "{podSelector: {matchLabels: {kith.network/domain: example.com}}},"
	manyNames := egressSpec("{to: [" + strings.Repeat(peer, policy.MaxNamespaceDomains/2+1) + "]}")
	c := newRecordingCluster(t)
	err := c.newTrial(map[string]string{"dns": egressSpec("{ports: [{port: 53}]}"), "web": manyNames}).start(t.Context())
	if !errorMatches(err, "more than 256 domain names") {
		t.Errorf("got %v, want an error about the limit", err)
	}
	c.checkNoObjectNamed("networkpolicies")
}

func TestSetWithoutASafeOrderGetsAWarningBeforeAnyWrite(t *testing.T) {
	const restricted = "nodeSelector: {}, management: {from: [192.0.2.0/24]}"
	for want, tt := range map[string]struct{ onTrial, specs map[string]string }{
		"a passes connections": {specs: map[string]string{"a": adminSpec("Pass"), "b": egressSpec("")}},
		"a may share":          {specs: map[string]string{"a": restricted, "b": restricted}},
		"a replaces":           {onTrial: map[string]string{"a": adminSpec("Deny")}, specs: map[string]string{"a": adminSpec("Accept"), "b": egressSpec("")}},
	} {
		c := newRecordingCluster(t)
		c.must(c.newTrial(tt.onTrial).start(t.Context()))
		tr, out := c.newTrial(tt.specs), &strings.Builder{}
		tr.out = out
		c.writesLeft = 0
		_ = tr.start(t.Context()) // fails at its first write
		if !strings.Contains(out.String(), "warning: "+want) {
			t.Errorf("got %q, want the warning %q", out, want)
		}
	}
}
