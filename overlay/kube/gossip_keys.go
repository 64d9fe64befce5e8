package kube

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/claim"
)

const (
	gossipSecret    = "kith-gossip"
	gossipSecretKey = "key"
	gossipKeyLength = 32
	maxGossipKeys   = 8
)

// acceptedKeyPrefix, followed by a node name, is the name of a Secret entry in which an administrator approves that
// node's new signing key. The approvals are kept in the Secret and not on Nodes, so that permission to patch Nodes is
// not enough to write them.
const acceptedKeyPrefix = "node."

// GossipKeys watches the Secret that holds the gossip encryption keys. A node encrypts with the first key and decrypts
// with any of them. If the Secret's keys are malformed, the previous keys stay in use.
type GossipKeys struct {
	log            *slog.Logger
	client         kubernetes.Interface
	namespace      string
	changed        task.Signal
	onAcceptedKeys func(map[string]claim.Acceptance)

	mu             sync.Mutex
	keys           [][]byte
	problem        string
	missingReason  string
	accepted       map[string]claim.Acceptance
	readFromSecret bool   // keys came from the Secret, not from the disk cache
	rotateTo       string // the Secret's rotateToAnnotation
}

// NewGossipKeys returns a watcher that does nothing until Run is called. It serves the cached keys until it has read
// the Secret. Each time it reads the Secret, it calls accept with the node signing keys that administrators have
// approved, by node name.
func NewGossipKeys(log *slog.Logger, client kubernetes.Interface, namespace string, cached [][]byte, accept func(map[string]claim.Acceptance)) *GossipKeys {
	return &GossipKeys{log: log, client: client, namespace: namespace, keys: cached, onAcceptedKeys: accept}
}

// Keys returns the gossip keys, or an error that explains why they are not known yet.
func (g *GossipKeys) Keys() ([][]byte, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.keys) == 0 {
		return nil, errors.New("the gossip key is not known yet: " + cmp.Or(g.missingReason, g.problem, "waiting for Secret "+gossipSecret))
	}
	return slices.Clone(g.keys), nil
}

// Problem describes the Secret's invalid entries, or returns "" if there are none.
func (g *GossipKeys) Problem() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.problem
}

// AcceptedKey returns the signing key that an administrator has approved for a node, or the zero value.
func (g *GossipKeys) AcceptedKey(node string) claim.Acceptance {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.accepted[node]
}

// Changed returns a new subscription to changes of Keys.
func (g *GossipKeys) Changed() <-chan struct{} { return g.changed.Subscribe() }

// Run watches the Secret until ctx is canceled, and creates it whenever it does not exist.
func (g *GossipKeys) Run(ctx context.Context) error {
	var deleted task.Signal
	informer := apiwatch.NewInformer(g.client.CoreV1().Secrets(g.namespace), apiwatch.Options{
		Name: "secrets/gossip", FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, gossipSecret).String(), Auxiliary: true,
	}, func(_, secret any) {
		if secret == nil {
			deleted.Notify()
		} else {
			g.handleSecret(secret)
		}
	})
	done := make(chan struct{})
	go func() {
		defer close(done)
		informer.Run(ctx)
	}()
	defer func() { <-done }()
	if cache.WaitForCacheSync(ctx.Done(), informer.HasSynced) {
		g.ensureSecret(ctx, func() bool { return len(informer.List()) > 0 }, deleted.Subscribe())
	}
	return nil
}

func (g *GossipKeys) handleSecret(object any) {
	secret, ok := object.(*corev1.Secret)
	if !ok || secret.Name != gossipSecret {
		return
	}
	accepted, acceptErr := parseAcceptedKeys(secret)
	g.onAcceptedKeys(accepted)
	keys, err := parseGossipKeys(secret)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.problem, g.missingReason = "", ""
	g.accepted = accepted
	if joined := errors.Join(err, acceptErr); joined != nil {
		g.problem = joined.Error()
		g.log.Error("ignoring invalid entries of the gossip Secret", "error", joined)
	}
	if err != nil {
		return
	}
	g.readFromSecret, g.rotateTo = true, secret.Annotations[rotateToAnnotation]
	if slices.EqualFunc(keys, g.keys, slices.Equal[[]byte]) {
		return
	}
	g.keys = keys
	g.changed.Notify()
}

// parseGossipKeys parses the Secret's gossip keys, one base64 key per line.
func parseGossipKeys(secret *corev1.Secret) ([][]byte, error) {
	lines := strings.Fields(string(secret.Data[gossipSecretKey]))
	keys := make([][]byte, 0, len(lines))
	for _, line := range lines {
		key, err := base64.StdEncoding.DecodeString(line)
		if err != nil || len(key) != gossipKeyLength {
			lines = nil
			break
		}
		keys = append(keys, key)
	}
	if len(lines) == 0 || len(lines) > maxGossipKeys {
		return nil, fmt.Errorf("secret %s/%s: each line of %q must be the base64 of %d random bytes (head -c %d /dev/urandom | base64); 1 to %d lines, of which the first is used for encryption",
			secret.Namespace, secret.Name, gossipSecretKey, gossipKeyLength, gossipKeyLength, maxGossipKeys)
	}
	return keys, nil
}

// parseAcceptedKeys returns the node signing keys that administrators have approved, by node name. It skips malformed
// entries and lists them in the error.
func parseAcceptedKeys(secret *corev1.Secret) (map[string]claim.Acceptance, error) {
	out := map[string]claim.Acceptance{}
	var invalid []string
	for name, text := range secret.Data {
		node, ok := strings.CutPrefix(name, acceptedKeyPrefix)
		if !ok {
			continue
		}
		a, err := claim.ParseAcceptance(string(text))
		if err != nil {
			invalid = append(invalid, name)
			continue
		}
		out[node] = a
	}
	if len(invalid) == 0 {
		return out, nil
	}
	slices.Sort(invalid)
	return out, fmt.Errorf("secret %s/%s: entries %q: each must be a Node's UID and its signing key in base64, with a space between them",
		secret.Namespace, secret.Name, invalid)
}
