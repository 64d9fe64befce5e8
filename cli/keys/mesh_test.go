package keys

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

// TestAcceptedSigningKeyComesFromAgentNotAnnotation checks that `kith mesh accept` takes the key from the node's own
// agent, and not from the Node's annotation.
func TestAcceptedSigningKeyComesFromAgentNotAnnotation(t *testing.T) {
	const key = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: "n2", UID: "u2", Annotations: map[string]string{"kith.network/signing-public-key": "another"},
	}}
	report := func(node, key string) cluster.NodeStatus {
		return cluster.NodeStatus{Node: "n2", Report: &agentapi.Report{Node: node, Claim: agentapi.Claim{SigningKey: key}}}
	}
	got, patch, err := acceptKeyPatch(node, report("n2", key))
	if want := `{"stringData":{"node.n2":"u2 ` + key + `"}}`; err != nil || got != key || string(patch) != want {
		t.Errorf("key %s, patch %s (%v), want %s", got, patch, err, want)
	}
	for name, n := range map[string]cluster.NodeStatus{
		"no answer": {Node: "n2", Error: "away"}, "report from another node": report("n1", key), "invalid key": report("n2", "x"),
	} {
		if _, patch, err := acceptKeyPatch(node, n); err == nil {
			t.Errorf("%s: got patch %s, want an error", name, patch)
		}
	}
}

// TestGossipRotationPreservesAcceptedSigningKeys checks that writing a new gossip key preserves the other fields of the
// Secret.
func TestGossipRotationPreservesAcceptedSigningKeys(t *testing.T) {
	secret := &corev1.Secret{Data: map[string][]byte{gossipKeysField: []byte("a"), "node.n2": []byte("u2 key")}}
	setKeyring(secret, gossipKeyring{keys: []string{"b"}})
	if string(secret.Data["node.n2"]) != "u2 key" || string(secret.Data[gossipKeysField]) != "b\n" {
		t.Errorf("got Secret data %q, want the new gossip key and the accepted signing key", secret.Data)
	}
}
