package denialevents

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/cni"
)

// window is the period to which all limits apply.
const window = 10 * time.Minute

const (
	// maxPerPeer and maxPerPod end the Events of a port scan and of an address scan. maxPerPod applies to each client
	// namespace separately.
	maxPerPeer = 5
	maxPerPod  = 15
	// ownNames and foreignNames are the number of Event names that a client namespace may use in its own namespace,
	// and in each other one.
	ownNames     = 60
	foreignNames = 20
	// namesPerDenial is how many of those names one denial may use, and therefore how many of a workload's pods get
	// its Event. A denial gets no Event if others have taken all of its names.
	namesPerDenial = 3
)

const limitNotice = " Similar denials are not reported for up to 10 minutes."

// limitKey identifies a counter. Fields that a limit does not depend on are zero.
type limitKey struct {
	pod             cni.Pod
	clientNamespace string
	isForeign       bool
	peer, port      string
	eventName       string // namespace/name
}

type counter struct {
	n       int
	expires time.Time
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

// isForeign reports whether the client is outside the namespace that gets the Event.
func (d denial) isForeign() bool { return d.clientNamespace != d.pod.Namespace }

func (d denial) repeatKey() limitKey { return limitKey{pod: d.pod, peer: d.peer, port: d.port} }
func (d denial) peerKey() limitKey   { return limitKey{pod: d.pod, peer: d.peer} }
func (d denial) podKey() limitKey    { return limitKey{pod: d.pod, clientNamespace: d.clientNamespace} }
func (d denial) requestKey() limitKey {
	return limitKey{clientNamespace: d.clientNamespace, isForeign: d.isForeign()}
}
func (d denial) nameKey(name string) limitKey {
	return limitKey{eventName: d.pod.Namespace + "/" + name}
}

// maxRequests returns how many requests one node may make for the client namespace of d. It shrinks as the cluster
// grows, because every node may see the same scan.
func (d denial) maxRequests(nodes int) int {
	n := min(max(1000/max(nodes, 1), namesPerDenial), 30)
	if d.isForeign() {
		return n
	}
	return 2 * n
}

// eventNames returns the names that the Event of d may have, in the order in which they are tried. All nodes compute
// the same names for a workload, peer and port within one window of the wall clock.
func (d denial) eventNames() (names []string) {
	total := uint64(ownNames)
	if d.isForeign() {
		total = foreignNames
	}
	start := d.at.Truncate(window).Unix()
	prefix := sha256.Sum256(fmt.Append(nil, start, "\n", d.clientNamespace))
	for i := 0; len(names) < namesPerDenial; i++ {
		hash := sha256.Sum256(fmt.Appendf(prefix[:], "%d\n%s\n%s\n%s", i, d.workload, d.peer, d.port))
		if name := fmt.Sprintf("kith-denied-%x-%d", prefix[:8], binary.BigEndian.Uint64(hash[:])%total); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
