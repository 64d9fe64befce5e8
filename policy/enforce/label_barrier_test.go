package enforce

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/metadata"
	metadatafake "k8s.io/client-go/metadata/fake"
	kubetesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// inspectedTable is a table that calls inspect with its ruleset after every Apply.
type inspectedTable struct {
	*memoryTable
	inspect func(ruleset.Ruleset)
}

func (i inspectedTable) Apply(ctx context.Context, t ruleset.Transaction) error {
	err := i.memoryTable.Apply(ctx, t)
	have, _ := i.Read(ctx)
	i.inspect(have)
	return err
}

// upToDateSource is a watch that has always caught up.
type upToDateSource struct{}

func (upToDateSource) CatchUpAll(context.Context) error               { return nil }
func (upToDateSource) CatchUpIn(context.Context, string) error        { return nil }
func (upToDateSource) CatchUpNamespaces(context.Context) error        { return nil }
func (upToDateSource) CatchUpNamespace(context.Context, string) error { return nil }

func upToDateSources() Sources { return Sources{upToDateSource{}, upToDateSource{}, upToDateSource{}} }

// applyOldestRound acts as if the queries of the oldest round, if there is one, had succeeded.
func (b *labelBarrier) applyOldestRound(c *compile.Compiler) {
	if len(b.rounds) > 0 {
		b.applyRounds(b.rounds[0], c)
	}
}

// laggingPolicyWatch is an Input with a running enforcer whose NetworkPolicy watch delivers only the events that the
// test injects.
type laggingPolicyWatch struct {
	*Input
	watch *watch.FakeWatcher
	// receives a value whenever the enforcer lists policies to check that the watch has caught up
	listRequests chan struct{}

	mu          sync.Mutex
	apiPolicies networkingv1.NetworkPolicyList
}

func parseNetworkPolicy(t *testing.T, text string) networkingv1.NetworkPolicy {
	t.Helper()
	var np networkingv1.NetworkPolicy
	if err := yaml.UnmarshalStrict([]byte(text), &np); err != nil {
		t.Fatal(err)
	}
	return np
}

func (l *laggingPolicyWatch) setAPIPolicies(version string, all ...networkingv1.NetworkPolicy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.apiPolicies = networkingv1.NetworkPolicyList{Items: all}
	l.apiPolicies.ResourceVersion = version
}

// startLaggingPolicyWatch starts an enforcer that knows only initialPolicy, at resource version 5. It calls inspect
// with every ruleset that is written.
func startLaggingPolicyWatch(t *testing.T, initialPolicy networkingv1.NetworkPolicy, inspect func(ruleset.Ruleset), changes ...func(*compile.Compiler)) *laggingPolicyWatch {
	t.Helper()
	e := New(slog.New(slog.DiscardHandler), inspectedTable{&memoryTable{}, inspect}, Options{})
	l := &laggingPolicyWatch{watch: watch.NewFake(), listRequests: make(chan struct{}, 1000)}
	l.setAPIPolicies("5", initialPolicy)
	client := fake.NewClientset()
	client.PrependReactor("list", "networkpolicies", func(kubetesting.Action) (bool, runtime.Object, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		return true, l.apiPolicies.DeepCopy(), nil
	})
	client.PrependWatchReactor("networkpolicies", func(kubetesting.Action) (bool, watch.Interface, error) { return true, l.watch, nil })
	policies := policykube.NewWatch(client, l.metadataClient(), func(batch []policykube.Change) {
		for _, c := range batch {
			e.put(c.Name, func(r *compile.Compiler) { r.PutPolicy(*c.Put) })
		}
	})
	l.Input = NewInput(e.log, e, Sources{policies, upToDateSource{}, upToDateSource{}}, func() int { return 1 })
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	for _, f := range []task.Func{e.Run, policies.Run, l.Run, l.CompleteStartup} {
		tasks.Go(func() {
			if err := f(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(func() { cancel(); tasks.Wait() })
	e.Update(func(c *compile.Compiler) {
		c.PutNamespace(identity.Namespace{Name: "shop"})
		c.SetNetwork(compile.Network{Node: "n1", Nodes: []policy.Node{{Name: "n1", PodCIDRs: parsePrefixes("10.244.1.0/24")}}})
		for _, thing := range changes {
			thing(c)
		}
	})
	l.await(t, func(*compile.Compiler) bool { return e.HasSynced() })
	for len(l.listRequests) > 0 {
		<-l.listRequests
	}
	return l
}

// metadataClient returns a fake client that lists the metadata of the current policies.
func (l *laggingPolicyWatch) metadataClient() metadata.Interface {
	scheme := metadatafake.NewTestScheme()
	if err := metav1.AddMetaToScheme(scheme); err != nil {
		panic(err)
	}
	client := metadatafake.NewSimpleMetadataClient(scheme)
	client.PrependReactor("list", "networkpolicies", func(kubetesting.Action) (bool, runtime.Object, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.listRequests <- struct{}{}
		list := metav1.List{ListMeta: l.apiPolicies.ListMeta} // the type that the fake client expects
		for _, np := range l.apiPolicies.Items {
			list.Items = append(list.Items, runtime.RawExtension{Object: &metav1.PartialObjectMetadata{ObjectMeta: np.ObjectMeta}})
		}
		return true, &list, nil
	})
	return client
}

func (l *laggingPolicyWatch) await(t *testing.T, settled func(*compile.Compiler) bool) {
	t.Helper()
	if err := l.enforcer.Await(t.Context(), func(*compile.Compiler) {}, settled); err != nil {
		t.Fatal(err)
	}
}

// awaitCatchUpQuery returns once the enforcer has listed the policies to check its watch, or at once if the pod's
// labels were already applied without that check.
func (l *laggingPolicyWatch) awaitCatchUpQuery(t *testing.T, p identity.Pod) {
	t.Helper()
	overtook := false
	l.await(t, func(c *compile.Compiler) bool { overtook = c.SameLabels(p); return true })
	if !overtook {
		<-l.listRequests
	}
}

func (l *laggingPolicyWatch) updatePod(p identity.Pod) {
	l.Pods(identity.PodChange{Put: []identity.Pod{p}})
}

const oldIsolationPolicy = `{metadata: {namespace: shop, name: old, resourceVersion: "5"}, spec: {podSelector: {matchLabels: {x: "0"}}, policyTypes: [Ingress]}}`

// TestPodLabelChangeWaitsForEarlierPolicy creates a policy that isolates pods with x=1, and then gives that label to a
// pod that another policy isolates. The pod must stay isolated at all times, even though its new label arrives before
// the new policy.
func TestPodLabelChangeWaitsForEarlierPolicy(t *testing.T) {
	pod := identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"x": "0"}}
	key := ruleset.Key{Low: string(testAttachment.Addresses[0].AsSlice())}
	opened := false
	l := startLaggingPolicyWatch(t, parseNetworkPolicy(t, oldIsolationPolicy), func(have ruleset.Ruleset) {
		opened = opened || len(have.Sets[ruleset.SetUnblocked].Elements) > 0
		if _, isolated := have.Sets["ingress4"].Elements[key]; opened && !isolated {
			t.Error("the pod is not isolated")
		}
	}, func(c *compile.Compiler) { c.PutPod(pod); c.PutAttachment(ConvertAttachment(testAttachment)) })
	isolateNew := parseNetworkPolicy(t, `{metadata: {namespace: shop, name: new, resourceVersion: "8"}, spec: {podSelector: {matchLabels: {x: "1"}}, policyTypes: [Ingress]}}`)
	l.setAPIPolicies("8", parseNetworkPolicy(t, oldIsolationPolicy), isolateNew)
	pod.Labels = map[string]string{"x": "1"}
	l.updatePod(pod)
	l.awaitCatchUpQuery(t, pod)
	l.watch.Add(&isolateNew)
	l.await(t, func(c *compile.Compiler) bool { return c.SameLabels(pod) })
	l.await(t, func(*compile.Compiler) bool { return true })
	if !opened {
		t.Error("the attachment never opened, so the test checks nothing")
	}
}

func TestDeferredLabelChangeDoesNotCountAsApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod, old := identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"x": "0"}}, parseNetworkPolicy(t, oldIsolationPolicy)
		l := startLaggingPolicyWatch(t, old, func(ruleset.Ruleset) {}, func(c *compile.Compiler) { c.PutPod(pod); c.PutAttachment(ConvertAttachment(testAttachment)) })
		late := parseNetworkPolicy(t, `{metadata: {namespace: shop, name: new, resourceVersion: "8"}, spec: {podSelector: {}}}`)
		l.setAPIPolicies("8", old, late)
		pod.Labels = map[string]string{"x": "1"}
		l.updatePod(pod)
		time.AfterFunc(time.Second, func() { l.watch.Add(&late) })
		if err := l.WaitApplied(t.Context()); err != nil || l.barrier.hasDeferred(pod.Key()) {
			t.Errorf("got %v with the change deferred: %t, want nil once it is applied", err, l.barrier.hasDeferred(pod.Key()))
		}
	})
}

// TestPeerLabelChangeWaitsForEarlierPolicyEdit edits a policy to stop allowing peers with z=1, and then relabels or
// creates a remote pod with that label. The pod must never be allowed, even though its label arrives before the edit.
func TestPeerLabelChangeWaitsForEarlierPolicyEdit(t *testing.T) {
	const text = `{metadata: {namespace: shop, name: p, resourceVersion: "%d"}, spec: {podSelector: {matchLabels: {x: "0"}}, ingress: [{from: [{podSelector: {matchLabels: {z: "%d"}}}]}]}}`
	address := netip.MustParseAddr("10.244.2.7")
	for name, before := range map[string]map[string]string{"relabelled": {"z": "0"}, "new": nil} {
		t.Run(name, func(t *testing.T) {
			peer := identity.Pod{Namespace: "shop", Name: "peer", UID: "u2", Labels: before, Node: "n2", Addresses: []netip.Addr{address}}
			subject := identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"x": "0"}}
			old, edited := parseNetworkPolicy(t, fmt.Sprintf(text, 5, 1)), parseNetworkPolicy(t, fmt.Sprintf(text, 8, 2))
			l := startLaggingPolicyWatch(t, old, func(have ruleset.Ruleset) {
				if _, named := have.Sets["identity4"].Elements[ruleset.Key{Low: string(address.AsSlice())}]; named {
					t.Error("the outdated policy allows the peer")
				}
			}, func(c *compile.Compiler) {
				c.PutPod(subject)
				c.PutAttachment(ConvertAttachment(testAttachment))
				if before != nil {
					c.PutPod(peer)
				}
			})
			l.enforcer.Update(func(c *compile.Compiler) {
				l.ipFilter.setNodes([]policy.Node{{Name: "n2", PodCIDRs: parsePrefixes("10.244.2.0/24")}}, c)
			})
			l.setAPIPolicies("8", edited)
			peer.Labels = map[string]string{"z": "1"}
			l.updatePod(peer)
			l.awaitCatchUpQuery(t, peer)
			l.watch.Modify(&edited)
			l.await(t, func(c *compile.Compiler) bool { return c.SameLabels(peer) })
			l.await(t, func(*compile.Compiler) bool { return true })
		})
	}
}

// TestADDWaitsForDeferredLabels checks that a pod's interface stays blocked while a change of the pod's labels is
// deferred.
func TestADDWaitsForDeferredLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := startEnforcer(t, &memoryTable{})
		o := newLabelBarrier(e.log, e, newPodIPFilter(), Sources{}, func() int { return 1 })
		e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c) })
		e.MarkSynced()
		pod := identity.PodKey{Namespace: "shop", Name: "api"}
		o.queued[keyOfPod(pod)] = deferredChange{pod: &identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"x": "1"}}}
		opened := make(chan error, 1)
		go func() {
			opened <- gate{enforcer: e, barrier: o}.Prepare(t.Context(), testAttachment.Pod)(testAttachment)
		}()
		assertStillBlocked(t, opened, "while its labels are queued")
		o.mu.Lock()
		o.rounds, o.queued = []*queryRound{{changes: o.queued}}, map[objectKey]deferredChange{}
		o.mu.Unlock()
		assertStillBlocked(t, opened, "while its labels are in flight")
		e.Update(o.applyOldestRound)
		if err := <-opened; err != nil {
			t.Error(err)
		}
	})
}

// TestDeferredLabelChangesConvergeToAPIState checks that after any sequence of changes, deferrals and releases, every
// pod and namespace ends in its latest state, and nothing stays deferred.
func TestDeferredLabelChangesConvergeToAPIState(t *testing.T) {
	held := 0
	for seed := range testscale.Seeds(t, 100) {
		r := random.New(seed)
		c := random.Cluster(r)
		in := compiletest.NodeInput(c, c.Nodes[0].Name)
		compiler := compiletest.CompilerOf(in)
		o := newLabelBarrier(slog.New(slog.DiscardHandler), &Enforcer{}, newPodIPFilter(), upToDateSources(), func() int { return 1 })
		o.ipFilter.setNodes(in.Network.Nodes, compiler)
		for i := range in.Pods {
			in.Pods[i].Node = nodeOfPod(in, in.Pods[i])
		}
		o.applyPods(identity.PodChange{All: true, Put: in.Pods}, compiler)
		o.enable()
		for range 60 {
			held += len(o.queued)
			switch r.IntN(4) {
			case 0:
				o.startRound()
			case 1:
				o.applyOldestRound(compiler)
			default:
				applyRandomChange(r, &in, o, compiler)
			}
		}
		for range maxWaitingRounds {
			o.startRound()
			o.applyOldestRound(compiler)
		}
		want := compiletest.CompilerOf(in).Ruleset()
		if d := cmp.Diff(want.String(), compiler.Ruleset().String()); d != "" || len(o.queued)+len(o.rounds) > 0 {
			t.Fatalf("seed %d: %d held, %d asked, ruleset (-want +got)\n%s", seed, len(o.queued), len(o.rounds), d)
		}
	}
	if held < 400 {
		t.Errorf("only %d changes were deferred, too few for a meaningful test", held)
	}
}

// nodeOfPod returns the node whose pod CIDRs contain the pod's first IP, or "" if there is none.
func nodeOfPod(in compiletest.Input, p identity.Pod) string {
	for _, n := range in.Network.Nodes {
		for _, cidr := range n.PodCIDRs {
			if len(p.Addresses) > 0 && cidr.Contains(p.Addresses[0]) {
				return n.Name
			}
		}
	}
	return ""
}

// applyRandomChange changes a random pod or namespace of the given Input, and passes the change through the barrier.
func applyRandomChange(r *rand.Rand, in *compiletest.Input, o *labelBarrier, c *compile.Compiler) {
	other := random.Cluster(r)
	if r.IntN(5) == 0 {
		n := &in.Namespaces[r.IntN(len(in.Namespaces))]
		n.Labels, n.Mode = other.Namespaces[0].Labels, []string{"", "audit"}[r.IntN(2)]
		change := identity.NamespaceChange{Put: []identity.Namespace{*n}}
		if r.IntN(3) == 0 {
			change = identity.NamespaceChange{All: true, Put: in.Namespaces}
		}
		o.applyNamespaces(change, c)
		return
	}
	if len(in.Pods) == 0 {
		return
	}
	in.Pods = slices.Clone(in.Pods)
	i := r.IntN(len(in.Pods))
	p := &in.Pods[i]
	change := identity.PodChange{Put: []identity.Pod{*p}}
	switch r.IntN(8) {
	case 0:
		change = identity.PodChange{Delete: []identity.PodKey{p.Key()}}
		in.Pods = slices.Delete(in.Pods, i, i+1)
	case 1:
		p.Addresses = nil
		change.Put[0] = *p
	case 2:
		p.UID, p.Labels = fmt.Sprint(p.UID, r.IntN(100)), other.Pods[0].Labels
		change.Put[0] = *p
	case 3:
		p.Labels = other.Pods[0].Labels
		change = identity.PodChange{All: true, Put: in.Pods}
	default:
		p.Labels = other.Pods[0].Labels
		change.Put[0] = *p
	}
	o.applyPods(change, c)
}
