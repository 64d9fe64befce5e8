package kube

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/overlay/claim"
)

func startWithRevokedKey(t *testing.T, client *fake.Clientset) *GossipKeys {
	cached := [][]byte{[]byte(strings.Repeat("r", gossipKeyLength))}
	g := NewGossipKeys(slog.New(slog.DiscardHandler), client, "kith-system", cached, func(map[string]claim.Acceptance) {})
	go func() { _ = g.Run(t.Context()) }()
	return g
}

func deleteGossipSecret(t *testing.T, client *fake.Clientset) {
	time.Sleep(time.Second)
	if err := client.CoreV1().Secrets("kith-system").Delete(t.Context(), gossipSecret, metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
}

// TestDeletedGossipSecretIsRestored deletes the Secret in the middle of a rotation, while another agent restarts.
func TestDeletedGossipSecretIsRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := secretWithKeys(keyLine("b") + "\n" + keyLine("a"))
		want.Annotations = map[string]string{rotateToAnnotation: "fingerprint"}
		client := fake.NewClientset(want)
		running := startGossipKeys(t, client)
		deleteGossipSecret(t, client)
		restarted := startWithRevokedKey(t, client)
		time.Sleep(3 * restoreDelay)
		got, err := client.CoreV1().Secrets("kith-system").Get(t.Context(), gossipSecret, metav1.GetOptions{})
		if err != nil || string(got.Data["key"]) != string(want.Data["key"]) || got.Annotations[rotateToAnnotation] != "fingerprint" {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
		if encodedKeys(restarted) != encodedKeys(running) || running.MissingSecretReason() != "" {
			t.Errorf("got keys %q and %q, and report %q; want equal keys and no report", encodedKeys(restarted), encodedKeys(running), running.MissingSecretReason())
		}
	})
}

func TestGossipSecretIsReportedUntilItCanBeCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := fake.NewClientset(secretWithKeys(keyLine("a")))
		var allowed atomic.Bool
		client.PrependReactor("create", "secrets", func(ktesting.Action) (bool, runtime.Object, error) {
			return !allowed.Load(), nil, errors.New("exceeded quota")
		})
		running := startGossipKeys(t, client)
		deleteGossipSecret(t, client)
		joining := startGossipKeys(t, client)
		time.Sleep(3 * restoreDelay)
		if !strings.Contains(running.MissingSecretReason(), "exceeded quota") || encodedKeys(running) != keyLine("a") {
			t.Errorf("got report %q and keys %q, want the cause and the earlier key", running.MissingSecretReason(), encodedKeys(running))
		}
		allowed.Store(true)
		time.Sleep(3 * restoreDelay)
		if encodedKeys(joining) != encodedKeys(running) || running.MissingSecretReason()+joining.MissingSecretReason() != "" {
			t.Errorf("got keys %q and %q, and report %q; want equal keys and no report", encodedKeys(joining), encodedKeys(running), running.MissingSecretReason())
		}
	})
}

func TestCachedGossipKeyIsNotRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithRevokedKey(t, fake.NewClientset())
		if time.Sleep(4 * restoreDelay); encodedKeys(g) == keyLine("r") {
			t.Error("got the cached key, want a new one")
		}
	})
}
