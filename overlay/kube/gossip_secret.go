package kube

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	mathrand "math/rand/v2"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/task"
)

const (
	// An agent restores a deleted Secret after one to two times restoreDelay. The delay lets an administrator replace
	// the Secret, and keeps the agents from all writing at once.
	restoreDelay = 5 * time.Second
	// rotateToAnnotation is the annotation from which `kith gossip rotate` resumes.
	rotateToAnnotation = "kith.network/rotate-to"
)

// MissingSecretReason says that the Secret is missing and why the agent cannot create it, or returns "" if it exists.
func (g *GossipKeys) MissingSecretReason() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.missingReason
}

// ensureSecret creates the Secret whenever it does not exist, until ctx is canceled. deleted fires after each deletion.
func (g *GossipKeys) ensureSecret(ctx context.Context, exists func() bool, deleted <-chan struct{}) {
	for {
		var err error
		for delay := g.creationDelay(); g.reportIfMissing(exists, err); delay = restoreDelay + mathrand.N(restoreDelay) {
			if !task.Sleep(ctx, delay) {
				return
			}
			if !exists() {
				err = g.createSecret(ctx)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-deleted:
		}
	}
}

// creationDelay returns how long this agent waits before it creates a missing Secret. An agent that has read the Secret
// waits less than a restarted agent, so that the keys are restored before a new key is generated. A node without any
// key does not wait, because it cannot join until the Secret exists.
func (g *GossipKeys) creationDelay() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.readFromSecret:
		return restoreDelay + mathrand.N(restoreDelay)
	case len(g.keys) > 0:
		return 3 * restoreDelay
	}
	return 0
}

// reportIfMissing reports whether the Secret is missing, and if so sets the result of MissingSecretReason.
func (g *GossipKeys) reportIfMissing(exists func() bool, createErr error) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if exists() {
		return false
	}
	before := g.missingReason
	g.missingReason, g.problem = fmt.Sprintf("secret %s/%s does not exist", g.namespace, gossipSecret), ""
	if createErr != nil {
		if g.missingReason += ", and the agent cannot create it: " + createErr.Error(); g.missingReason != before {
			g.log.Warn("failed to create the gossip Secret; retrying", "error", createErr)
		}
	}
	return true
}

// createSecret creates the Secret. If another agent creates the Secret first, that is not an error, and the watch
// delivers that agent's keys.
func (g *GossipKeys) createSecret(ctx context.Context) error {
	_, err := g.client.CoreV1().Secrets(g.namespace).Create(ctx, g.newSecret(), metav1.CreateOptions{})
	if err == nil {
		g.log.Info("created the missing gossip Secret")
	} else if !apierrors.IsAlreadyExists(err) {
		return err
	}
	return nil
}

// newSecret returns a Secret with the keys that this agent last read from the Secret, or else with a random key. It
// does not use keys from the disk cache, because a rotation may have revoked those keys while the agent was down.
func (g *GossipKeys) newSecret() *corev1.Secret {
	g.mu.Lock()
	defer g.mu.Unlock()
	keys := g.keys
	if !g.readFromSecret {
		keys = [][]byte{make([]byte, gossipKeyLength)}
		rand.Read(keys[0])
	}
	var lines []string
	for _, key := range keys {
		lines = append(lines, base64.StdEncoding.EncodeToString(key))
	}
	secret := &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: gossipSecret, Namespace: g.namespace},
		Data:       map[string][]byte{gossipSecretKey: []byte(strings.Join(lines, "\n"))},
	}
	if g.rotateTo != "" {
		secret.Annotations = map[string]string{rotateToAnnotation: g.rotateTo}
	}
	return secret
}
