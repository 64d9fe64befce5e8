// Package keys rotates the gossip and WireGuard keys, and accepts new signing keys.
package keys

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
)

// gossipSecret is the name of the Secret that stores the gossip keys. gossipKeysField is its data field, with one key
// per line. rotateToAnnotation holds the new key's fingerprint during a rotation.
const (
	gossipSecret       = "kith-gossip"
	gossipKeysField    = "key"
	rotateToAnnotation = "kith.network/rotate-to"
)

// gossipKeyring is the content of the gossip Secret. Its keys are in base64, and the first is the primary key, which
// nodes encrypt with. While a rotation is in progress, newFingerprint identifies the new key.
type gossipKeyring struct {
	keys           []string
	newFingerprint string
}

// keyringStore reads and writes the gossip Secret, and reports which keys the nodes have loaded.
type keyringStore interface {
	load(context.Context) (gossipKeyring, error)
	save(context.Context, gossipKeyring) error
	// nodeFingerprints returns the fingerprints of each node's keys. It fails if any node does not respond.
	nodeFingerprints(context.Context) (map[string][]string, error)
}

// gossipRotation replaces the gossip key in three steps: add the new key, make it the primary key, and remove the old
// key. It waits for all nodes between the steps, so that no node encrypts with a key that another lacks. All progress
// is stored in the Secret, so an interrupted rotation can resume from any point.
type gossipRotation struct {
	keyringStore
	out          io.Writer
	pollInterval time.Duration
}

func (r gossipRotation) run(ctx context.Context) error {
	for {
		ring, err := r.load(ctx)
		if err != nil {
			return err
		}
		next, want, err := ring.nextStep(generateKey)
		if err != nil {
			return err
		}
		if want != nil {
			if err := r.awaitNodes(ctx, want); err != nil {
				return err
			}
		}
		if err := r.save(ctx, next); err != nil {
			return err
		}
		if next.newFingerprint == "" {
			fmt.Fprintln(r.out, "Gossip key rotated: all nodes use the new key, and the old key is removed.")
			return nil
		}
		fmt.Fprintf(r.out, "Key %s is now %s.\n", next.newFingerprint, next.describeNewKeyRole())
	}
}

func generateKey() string {
	key := make([]byte, 32)
	rand.Read(key)
	return base64.StdEncoding.EncodeToString(key)
}

// nextStep returns the keyring after the next rotation step, and a condition that every node's key fingerprints must
// satisfy before that keyring is saved. The condition is nil for the first step.
func (g gossipKeyring) nextStep(newKey func() string) (gossipKeyring, func(keys []string) bool, error) {
	if g.newFingerprint == "" {
		if len(g.keys) != 1 {
			return g, nil, fmt.Errorf("secret %s has %d keys but no rotation is in progress: it must contain exactly one key", gossipSecret, len(g.keys))
		}
		key := newKey()
		return gossipKeyring{keys: append(slices.Clone(g.keys), key), newFingerprint: fingerprint(key)}, nil, nil
	}
	at := slices.IndexFunc(g.keys, func(key string) bool { return fingerprint(key) == g.newFingerprint })
	switch {
	case at < 0:
		return g, nil, fmt.Errorf("secret %s does not contain key %s, which its annotation %s names: remove the annotation", gossipSecret, g.newFingerprint, rotateToAnnotation)
	case at > 0:
		keys := slices.Concat(g.keys[at:at+1], g.keys[:at], g.keys[at+1:])
		return gossipKeyring{keys: keys, newFingerprint: g.newFingerprint}, func(keys []string) bool { return slices.Contains(keys, g.newFingerprint) }, nil
	}
	return gossipKeyring{keys: g.keys[:1]}, func(keys []string) bool { return len(keys) > 0 && keys[0] == g.newFingerprint }, nil
}

func (g gossipKeyring) describeNewKeyRole() string {
	if len(g.keys) > 0 && fingerprint(g.keys[0]) == g.newFingerprint {
		return "the primary key, used for encryption"
	}
	return "accepted for decryption"
}

func fingerprint(key string) string {
	raw, err := base64.StdEncoding.DecodeString(key)
	if err != nil {
		return ""
	}
	return agentapi.Fingerprint(raw)
}

// awaitNodes polls until the key fingerprints of every node satisfy want, or ctx is done.
func (r gossipRotation) awaitNodes(ctx context.Context, want func([]string) bool) error {
	for {
		var missing []string
		nodes, err := r.nodeFingerprints(ctx)
		for node, keys := range nodes {
			if !want(keys) {
				missing = append(missing, node)
			}
		}
		if err == nil && len(missing) == 0 {
			return nil
		}
		slices.Sort(missing)
		if err == nil {
			err = fmt.Errorf("key change still pending on %s", strings.Join(missing, ", "))
		}
		if !task.Sleep(ctx, r.pollInterval) {
			return fmt.Errorf("wait for all nodes: %w (run the command again to resume)", err)
		}
	}
}

// RotateGossip replaces the gossip key and writes its progress to out. An interrupted rotation resumes on the next
// call.
func RotateGossip(ctx context.Context, client *cluster.Client, out io.Writer) error {
	return gossipRotation{keyringStore: secretStore{client}, out: out, pollInterval: time.Second}.run(ctx)
}

// secretStore is the keyringStore of a real cluster.
type secretStore struct{ *cluster.Client }

func (s secretStore) load(ctx context.Context) (gossipKeyring, error) {
	if _, err := s.Locate(ctx); err != nil {
		return gossipKeyring{}, err
	}
	secret, err := s.API.CoreV1().Secrets(s.Namespace).Get(ctx, gossipSecret, metav1.GetOptions{})
	if err != nil {
		return gossipKeyring{}, fmt.Errorf("get secret %s/%s: %w", s.Namespace, gossipSecret, err)
	}
	return gossipKeyring{keys: strings.Fields(string(secret.Data[gossipKeysField])), newFingerprint: secret.Annotations[rotateToAnnotation]}, nil
}

func (s secretStore) save(ctx context.Context, ring gossipKeyring) error {
	secret, err := s.API.CoreV1().Secrets(s.Namespace).Get(ctx, gossipSecret, metav1.GetOptions{})
	if err == nil {
		setKeyring(secret, ring)
		_, err = s.API.CoreV1().Secrets(s.Namespace).Update(ctx, secret, metav1.UpdateOptions{})
	}
	if err != nil {
		return fmt.Errorf("update secret %s/%s: %w", s.Namespace, gossipSecret, err)
	}
	return nil
}

func setKeyring(secret *corev1.Secret, ring gossipKeyring) {
	if secret.Data == nil {
		secret.Data = map[string][]byte{}
	}
	secret.Data[gossipKeysField] = []byte(strings.Join(ring.keys, "\n") + "\n")
	if ring.newFingerprint == "" {
		delete(secret.Annotations, rotateToAnnotation)
		return
	}
	if secret.Annotations == nil {
		secret.Annotations = map[string]string{}
	}
	secret.Annotations[rotateToAnnotation] = ring.newFingerprint
}

func (s secretStore) nodeFingerprints(ctx context.Context) (map[string][]string, error) {
	nodes, err := s.Reports(ctx, cluster.Automatic)
	if err != nil {
		return nil, err
	}
	out := map[string][]string{}
	for _, n := range nodes {
		if n.Report == nil {
			return nil, fmt.Errorf("%s is not responding: %s", n.Node, n.Error)
		}
		out[n.Node] = n.Report.Gossip.Keys
	}
	return out, nil
}
