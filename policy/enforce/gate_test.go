package enforce

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// laggingSource is a fake watch that has not caught up: CatchUp blocks until the test sends its result on arrived.
type laggingSource struct{ arrived chan error }

func newLaggingSource() laggingSource { return laggingSource{make(chan error, 1)} }

func (l laggingSource) CatchUp(ctx context.Context, _ identity.PodKey) error {
	select {
	case err := <-l.arrived:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// TestADDAppliesEarlierPolicyAndLabelChanges checks that ADD includes the policies and labels created before it, in any
// order of delivery, even if the pod itself is already known.
func TestADDAppliesEarlierPolicyAndLabelChanges(t *testing.T) {
	changes := []func(*compile.Compiler){
		putPod,
		func(c *compile.Compiler) {
			c.PutNamespace(identity.Namespace{Name: "shop", Labels: map[string]string{"zone": "red"}})
		},
		func(c *compile.Compiler) {
			own := policy.Rule{Peers: []policy.Peer{{Namespaces: labels.SelectorFromSet(labels.Set{"zone": "red"}), Pods: labels.Everything()}}, AllPorts: true}
			c.PutPolicy(policy.Policy{Namespace: "shop", Name: "red-only", Subject: labels.Everything(), Ingress: &policy.Rules{own}})
		},
	}
	for seed := range testscale.Seeds(t, 30) {
		table := &memoryTable{}
		e, _ := startEnforcer(t, table)
		e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c) })
		e.MarkSynced()
		g := gate{enforcer: e}
		var sources []laggingSource
		for range changes {
			sources = append(sources, newLaggingSource())
			g.sources = append(g.sources, sources[len(sources)-1])
		}
		opened := make(chan error, 1)
		go func() { opened <- g.Prepare(t.Context(), testAttachment.Pod)(testAttachment) }()
		for _, i := range rand.New(rand.NewPCG(seed, 1)).Perm(len(changes)) {
			if have, _ := table.Read(t.Context()); have.Sets != nil && len(have.Sets[ruleset.SetPods4].Elements) > 0 {
				t.Fatalf("seed %d: the attachment opened before all changes arrived", seed)
			}
			e.Update(changes[i])
			sources[i].arrived <- nil
		}
		if err := <-opened; err != nil {
			t.Fatal(err)
		}
		have, _ := table.Read(t.Context())
		if d := cmp.Diff(rulesetAfterChanges(changes).String(), have.String()); d != "" {
			t.Fatalf("seed %d: what is in the table when ADD returns (-want +got)\n%s", seed, d)
		}
	}
}

func rulesetAfterChanges(changes []func(*compile.Compiler)) ruleset.Ruleset {
	c := compile.NewCompiler()
	putBaseInput(c)
	for _, put := range changes {
		put(c)
	}
	c.PutAttachment(ConvertAttachment(testAttachment))
	return c.Ruleset()
}

// TestADDFailsWithoutAPIServer checks that CNI ADD does not unblock a pod on the basis of cached state, and that the
// runtime gets an error that makes it retry.
func TestADDFailsWithoutAPIServer(t *testing.T) {
	table := &memoryTable{}
	e, _ := startEnforcer(t, table)
	e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c) })
	e.MarkSynced()
	away := newLaggingSource()
	away.arrived <- errors.New("connection refused")
	err := gate{enforcer: e, sources: []Source{newLaggingSource(), away}}.Prepare(t.Context(), testAttachment.Pod)(testAttachment)
	if !errors.Is(err, cni.ErrUnavailable) {
		t.Errorf("Open: %v, want that it is not available now", err)
	}
	if have, _ := table.Read(t.Context()); have.Sets[ruleset.SetPods4] != nil && len(have.Sets[ruleset.SetPods4].Elements) > 0 {
		t.Error("the pod's traffic is allowed, want it blocked")
	}
}

// TestADDWaitsUntilIPIsReleased checks that a pod's interface stays blocked while the API server still assigns its IP
// to an earlier pod.
func TestADDWaitsUntilIPIsReleased(t *testing.T) {
	table := &memoryTable{}
	e, _ := startEnforcer(t, table)
	before := identity.Pod{Namespace: "shop", Name: "before", UID: "u0", Addresses: testAttachment.Addresses}
	e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c); c.PutPod(before) })
	e.MarkSynced()
	opened := make(chan error, 1)
	go func() { opened <- gate{enforcer: e}.Prepare(t.Context(), testAttachment.Pod)(testAttachment) }()
	assertStillBlocked(t, opened, "with an address of another pod")
	ended := before
	ended.Addresses = nil
	e.Update(func(c *compile.Compiler) { c.PutPod(ended) })
	if err := <-opened; err != nil {
		t.Error(err)
	}
}

// TestADDQueriesAPIServerBeforeVethExists checks that the API server is queried as soon as an ADD starts, and that the
// pod's interface stays blocked until the response arrives.
func TestADDQueriesAPIServerBeforeVethExists(t *testing.T) {
	e, _ := startEnforcer(t, &memoryTable{})
	e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c) })
	e.MarkSynced()
	api := blockingSource{make(chan struct{}), make(chan struct{})}
	open := gate{enforcer: e, sources: []Source{api}}.Prepare(t.Context(), testAttachment.Pod)
	<-api.called
	opened := make(chan error, 1)
	go func() { opened <- open(testAttachment) }()
	assertStillBlocked(t, opened, "before the API server has answered")
	close(api.release)
	if err := <-opened; err != nil {
		t.Error(err)
	}
}

// blockingSource is a fake watch whose CatchUp closes the channel called, and then blocks until the test closes
// release.
type blockingSource struct{ called, release chan struct{} }

func (s blockingSource) CatchUp(context.Context, identity.PodKey) error {
	close(s.called)
	<-s.release
	return nil
}
