package kube

import (
	"context"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// sendTo returns a sink that sends each change of a batch to changes.
func sendTo(changes chan<- Change) func([]Change) {
	return oneByOne(func(c Change) { changes <- c })
}

func nextChange(t *testing.T, changes <-chan Change) Change {
	t.Helper()
	select {
	case c := <-changes:
		return c
	case <-time.After(30 * time.Second):
		t.Fatal("timed out waiting for a change")
		return Change{}
	}
}

func TestWatchDeliversAddUpdateAndDelete(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	np := parseNetworkPolicy(t, `{metadata: {namespace: a, name: b}, spec: {podSelector: {}, ingress: [{ports: [{port: 2, endPort: 1}]}]}}`)
	client := fake.NewClientset(np)
	changes := make(chan Change, 10)
	w := NewWatch(client, newFakeMetadataClient(), sendTo(changes))
	if w.HasSynced() {
		t.Error("synced before Run")
	}
	done := make(chan error)
	go func() { done <- w.Run(ctx) }()
	c := nextChange(t, changes)
	if c.Name.String() != "a/b" || c.Put == nil || len(c.Problems) != 1 {
		t.Errorf("first change is %+v, want a/b with its problem", c)
	}
	for !w.HasSynced() {
		time.Sleep(time.Millisecond)
	}
	policies := client.NetworkingV1().NetworkPolicies("a")
	np.Spec.Ingress = []networkingv1.NetworkPolicyIngressRule{{}}
	if _, err := policies.Update(ctx, np, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Put == nil || len(c.Problems) != 0 || !(*c.Put.Ingress)[0].AllPeers {
		t.Errorf("after the update: got %+v, want a valid rule for all peers", c)
	}
	for text, want := range map[string]policy.Mode{"audit": policy.Audit, "audti": policy.Enforce} {
		np.Annotations = map[string]string{identity.ModeKey: text}
		if _, err := policies.Update(ctx, np, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		if c := nextChange(t, changes); c.Put == nil || c.Put.Mode != want || (want == policy.Enforce) != (len(c.Problems) == 1 && c.Problems[0].Field == ModeField) {
			t.Errorf("annotation %s: got %+v, want mode %v, with a problem only if it is invalid", text, c, want)
		}
	}
	if err := policies.Delete(ctx, "b", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Name.String() != "a/b" || c.Put != nil {
		t.Errorf("got %+v, want the deletion of a/b", c)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// oneByOne returns a sink that passes each change of a batch to sink.
func oneByOne(sink func(Change)) func([]Change) {
	return func(changes []Change) {
		for _, c := range changes {
			sink(c)
		}
	}
}
