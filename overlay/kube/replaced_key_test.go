package kube

import (
	"testing"

	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func TestReplacedKeyIsRememberedAcrossRestartsUntilConfirmed(t *testing.T) {
	node := sampleNode()
	node.Annotations = nil
	client := fake.NewClientset(node)
	var n watchedNodes
	for _, step := range []struct {
		key  claim.SigningKey
		want bool
	}{{claim.SigningKey{1}, false}, {claim.SigningKey{1}, false}, {claim.SigningKey{2}, true}, {claim.SigningKey{2}, true}} {
		if n = startNodes(t, client); n.KeyReplaced(step.key) != step.want {
			t.Fatalf("key %s: got replaced %t, want %t", step.key, !step.want, step.want)
		}
		if err := n.Publish(t.Context(), overlay.Publication{SigningKey: step.key}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.ConfirmKey(t.Context()); err != nil {
		t.Fatal(err)
	}
	n = startNodes(t, client)
	kithtest.Eventually(t, "the key is confirmed", func() bool { return !n.KeyReplaced(claim.SigningKey{2}) })
}
