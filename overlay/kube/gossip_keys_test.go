package kube

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
)

func startGossipKeys(t *testing.T, client kubernetes.Interface) *GossipKeys {
	t.Helper()
	g := NewGossipKeys(slog.New(slog.DiscardHandler), client, "kith-system", nil, func(map[string]claim.Acceptance) {})
	done := make(chan error)
	ctx := t.Context()
	go func() { done <- g.Run(ctx) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Errorf("run: %v", err)
		}
	})
	return g
}

// encodedKeys returns g's keys in base64, separated by spaces.
func encodedKeys(g *GossipKeys) string {
	keys, _ := g.Keys()
	var lines []string
	for _, key := range keys {
		lines = append(lines, base64.StdEncoding.EncodeToString(key))
	}
	return strings.Join(lines, " ")
}

func secretWithKeys(text string) *corev1.Secret {
	return &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kith-system", Name: gossipSecret},
		Data:       map[string][]byte{gossipSecretKey: []byte(text)},
	}
}

func keyLine(letter string) string {
	return base64.StdEncoding.EncodeToString([]byte(strings.Repeat(letter, gossipKeyLength)))
}

// TestConcurrentAgentsShareOneGossipKey checks that agents racing to create the Secret end up with the same key.
func TestConcurrentAgentsShareOneGossipKey(t *testing.T) {
	client := fake.NewClientset()
	first, second := startGossipKeys(t, client), startGossipKeys(t, client)
	kithtest.Eventually(t, "both have one key", func() bool { return encodedKeys(first) != "" && encodedKeys(first) == encodedKeys(second) })
	if keys, _ := first.Keys(); len(keys) != 1 || len(keys[0]) != gossipKeyLength {
		t.Errorf("got keys %v, want one of the right length", keys)
	}
}

// TestGossipKeysFollowSecretUpdates checks that changes to the Secret take effect, and that the previous keys stay in
// use if the Secret is malformed.
func TestGossipKeysFollowSecretUpdates(t *testing.T) {
	client := fake.NewClientset(secretWithKeys(keyLine("a")))
	g := startGossipKeys(t, client)
	kithtest.Eventually(t, "the first key", func() bool { return encodedKeys(g) != "" })
	before := encodedKeys(g)
	put := func(text string) {
		t.Helper()
		if _, err := client.CoreV1().Secrets("kith-system").Update(t.Context(), secretWithKeys(text), metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	put(keyLine("b") + "\n" + keyLine("a") + "\n")
	kithtest.Eventually(t, "two keys", func() bool { return strings.HasSuffix(encodedKeys(g), " "+before) })
	both := encodedKeys(g)
	put("nonsense")
	kithtest.Eventually(t, "the problem", func() bool { return g.Problem() != "" })
	if encodedKeys(g) != both {
		t.Errorf("keys %s, want %s", encodedKeys(g), both)
	}
	put(keyLine("b"))
	kithtest.Eventually(t, "one key", func() bool { return encodedKeys(g) == strings.Fields(both)[0] && g.Problem() == "" })
}

// TestMalformedSigningKeyApprovalsAreSkipped checks that a malformed approval entry in the Secret is reported along
// with the expected format, and affects neither the other approvals nor the gossip keys.
func TestMalformedSigningKeyApprovalsAreSkipped(t *testing.T) {
	const key = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
	secret := secretWithKeys(keyLine("a"))
	secret.Data["node.n2"] = []byte("u2 " + key + "\n")
	secret.Data["node.n3"] = []byte(key)
	var got map[string]claim.Acceptance
	g := NewGossipKeys(slog.New(slog.DiscardHandler), nil, "kith-system", nil, func(all map[string]claim.Acceptance) { got = all })
	g.handleSecret(secret)
	if len(got) != 1 || got["n2"].String() != "u2 "+key {
		t.Errorf("got accepted keys %v, want only n2's", got)
	}
	if p := g.Problem(); !strings.Contains(p, `"node.n3"`) || !strings.Contains(p, "UID") || encodedKeys(g) == "" {
		t.Errorf("problem %q, keys %q", p, encodedKeys(g))
	}
	delete(secret.Data, "node.n2")
	delete(secret.Data, "node.n3")
	if g.handleSecret(secret); len(got) != 0 || g.Problem() != "" {
		t.Errorf("accepted %v, problem %q", got, g.Problem())
	}
}

func TestParseGossipKeysRejectsMalformedKeys(t *testing.T) {
	for _, value := range []string{"", "short", "AAAA", strings.Repeat("A", 100), keyLine("a") + "\nx", strings.Repeat(keyLine("a")+"\n", maxGossipKeys+1)} {
		_, err := parseGossipKeys(secretWithKeys(value))
		if err == nil || !strings.Contains(err.Error(), "kith-system/kith-gossip") || !strings.Contains(err.Error(), "base64") {
			t.Errorf("value %q: error %v does not name the secret and the fix", value, err)
		}
	}
	keys, err := parseGossipKeys(secretWithKeys(keyLine("a") + "\n" + keyLine("b")))
	if err != nil || !slices.EqualFunc(keys, []string{"a", "b"}, func(k []byte, l string) bool { return string(k) == strings.Repeat(l, gossipKeyLength) }) {
		t.Errorf("keys %q (%v)", keys, err)
	}
}

// TestGossipSecretsOfEveryReleaseAreReadable parses a Secret created by each release. The keys in testdata are
// throwaway keys.
func TestGossipSecretsOfEveryReleaseAreReadable(t *testing.T) {
	for release, acceptances := range map[string]int{"81b3b15": 0, "75ce8d8": 1, "c242c0ec": 1} {
		text, err := os.ReadFile("testdata/gossip-" + release + ".json")
		var secret corev1.Secret
		if err := errors.Join(err, json.Unmarshal(text, &secret)); err != nil {
			t.Fatal(err)
		}
		var accepted map[string]claim.Acceptance
		g := NewGossipKeys(slog.New(slog.DiscardHandler), nil, secret.Namespace, nil, func(all map[string]claim.Acceptance) { accepted = all })
		g.handleSecret(&secret)
		if encodedKeys(g) != string(secret.Data["key"]) || len(accepted) != acceptances || g.Problem() != "" {
			t.Errorf("%s: keys %q, accepted %v, problem %q", release, encodedKeys(g), accepted, g.Problem())
		}
	}
}
