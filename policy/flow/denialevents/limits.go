package denialevents

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/kithnet/kith/cni"
)

// window is the period to which all limits apply.
const window = 10 * time.Minute

const (
	// maxPerPeer limits a pod's Events about one peer, as in a port scan. maxPerPod limits its Events about all peers,
	// as in an address scan, and applies to each client namespace separately.
	maxPerPeer = 5
	maxPerPod  = 15
	// eventNamesInOwnNamespace and eventNamesInOtherNamespace are the number of Event names that a client namespace may
	// use in its own namespace, and in each other one.
	eventNamesInOwnNamespace   = 60
	eventNamesInOtherNamespace = 20
	// namesPerDenial is the number of Event names that one denial tries. About that many pods of a workload therefore
	// get the Event. A denial gets no Event if other nodes have taken all the names that it tries.
	namesPerDenial = 3
)

const limitNotice = " Similar denials are not reported for up to 10 minutes."

// limitKey identifies a counter. Fields that a limit does not depend on are zero.
type limitKey struct {
	pod              cni.Pod
	clientNamespace  string
	isCrossNamespace bool
	peer, port       string
	eventName        string // namespace/name
}

type counter struct {
	n       int
	expires time.Time
	usedFor string // for an Event name: the id of the denial for which this node used it, or "" if another node did
}

// counters count Events and requests. Each is reset one window after its first use.
type counters map[limitKey]counter

func (c counters) add(key limitKey, now time.Time) int {
	current, exists := c[key]
	if !exists {
		current.expires = now.Add(window)
	}
	current.n++
	c[key] = current
	return current.n
}

func (c counters) expire(now time.Time) {
	maps.DeleteFunc(c, func(_ limitKey, v counter) bool { return !now.Before(v.expires) })
}

// isCrossNamespace reports whether the client is outside the namespace that gets the Event.
func (d denial) isCrossNamespace() bool { return d.clientNamespace != d.pod.Namespace }

func (d denial) repeatKey() limitKey { return limitKey{pod: d.pod, peer: d.peer, port: d.port} }
func (d denial) peerKey() limitKey   { return limitKey{pod: d.pod, peer: d.peer} }
func (d denial) podKey() limitKey    { return limitKey{pod: d.pod, clientNamespace: d.clientNamespace} }
func (d denial) requestKey() limitKey {
	return limitKey{clientNamespace: d.clientNamespace, isCrossNamespace: d.isCrossNamespace()}
}
func (d denial) nameKey(name string) limitKey {
	return limitKey{eventName: d.pod.Namespace + "/" + name}
}

// maxRequests returns how many requests one node may make for the client namespace of d. It shrinks as the cluster
// grows, because every node may see the same scan.
func (d denial) maxRequests(nodes int) int {
	n := min(max(1000/max(nodes, 1), namesPerDenial), 30)
	if d.isCrossNamespace() {
		return n
	}
	return 2 * n
}

// id identifies the denial across nodes. It is the same for all pods of a workload with the same peer and port.
func (d denial) id() string { return d.workload + "\n" + d.peer + "\n" + d.port }

// eventNames returns the names that the client namespace of d may use, in the order in which d tries them. All nodes
// compute the same order for one id within one window of the wall clock.
func (d denial) eventNames() (names []string) {
	total := eventNamesInOwnNamespace
	if d.isCrossNamespace() {
		total = eventNamesInOtherNamespace
	}
	prefix := sha256.Sum256(fmt.Append(nil, d.at.Truncate(window).Unix(), "\n", d.clientNamespace))
	seed := sha256.Sum256(append(prefix[:], d.id()...))
	for _, i := range rand.New(rand.NewChaCha8(seed)).Perm(total) {
		names = append(names, fmt.Sprintf("kith-denied-%x-%d", prefix[:8], i))
	}
	return names
}
