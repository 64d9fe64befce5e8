// Package digests carries each node's digest of its ClusterNetworkPolicies to the writer: the first live agent by name, which
// writes the policies' conditions.
//
// By default, the digest is an annotation of the Node, which other programs may read. Every agent watches every Node, so the API
// traffic of one policy change then grows with the square of the number of nodes. With Exchange.Direct, the annotation is a constant
// marker, and each agent sends its digest to the writer through the tunnel, which authenticates the sender.
//
// Invariants:
//   - A node counts as having a digest only after it has reported it. A marker equals no digest, for older agents too.
//   - While the writer's own annotation is a digest, it may be an older agent, and all agents annotate their digests.
//   - An older agent replaces the marker with its digest, so a rollback needs no cleanup.
//
// Out of scope: computing digests and conditions (policy/kube).
package digests

import (
	"bytes"
	"context"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/task"
)

const (
	// markerPrefix precedes the node's name, so that a program that compares annotations does not conclude that nodes agree.
	markerPrefix = "direct:"
	// messagePrefix precedes the digest. It is not JSON, so an older agent discards the message.
	messagePrefix = "cluster-policies "
	maxDigest     = 64
	// handover is how long the writer waits for a node's digest, which agents repeat every five seconds.
	handover = 15 * time.Second
	// spreadPerNode spaces the agents' messages, which would otherwise reach the writer's socket at the same instant.
	spreadPerNode = 500 * time.Microsecond
)

// Nodes reads the annotation of all Nodes that have one, and writes this node's unless it has the value already.
type Nodes interface {
	Enforced() map[string]string
	PublishEnforced(ctx context.Context, value string) error
}

// Exchange is one agent's end. Set its fields before use. Its methods may be called concurrently.
type Exchange struct {
	Node  string
	Nodes Nodes
	// Direct sends the digest to the writer instead of annotating it.
	Direct bool
	// Writer returns the name of the first live agent.
	Writer func() string
	// Send sends a message to a node. It may be lost.
	Send func(node string, message []byte)
	// Changed is notified when a received digest differs from the node's previous one.
	Changed task.Signal

	mu          sync.Mutex
	reported    map[string]string    // by node, including this one
	received    map[string]time.Time // when each node last reported
	writerSince time.Time            // zero while another agent is the writer
}

// Publish makes this node's digest known to the writer. Call it after each change and every five seconds.
func (e *Exchange) Publish(ctx context.Context, digest string) error {
	annotations, writer := e.Nodes.Enforced(), e.Writer()
	e.recordOwn(digest, annotations)
	ofWriter := annotations[writer]
	if !e.Direct || writer != e.Node && ofWriter != "" && !isMarker(ofWriter) {
		return e.Nodes.PublishEnforced(ctx, digest)
	}
	if writer != e.Node {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(rand.N(time.Duration(1+len(annotations)) * spreadPerNode)):
		}
		e.Send(writer, []byte(messagePrefix+digest))
	}
	return e.Nodes.PublishEnforced(ctx, markerPrefix+e.Node)
}

func isMarker(annotation string) bool { return strings.HasPrefix(annotation, markerPrefix) }

// recordOwn also drops the reports of deleted Nodes, and those of the previous digest: deleting a new policy restores that
// digest, and a node must then confirm it again.
func (e *Exchange) recordOwn(digest string, annotations map[string]string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	previous := e.reported[e.Node]
	maps.DeleteFunc(e.reported, func(node, reported string) bool {
		return node != e.Node && (annotations[node] == "" || digest != previous && reported == previous)
	})
	maps.DeleteFunc(e.received, func(node string, _ time.Time) bool { return annotations[node] == "" })
	e.record(e.Node, digest)
}

func (e *Exchange) record(node, digest string) {
	if e.reported == nil {
		e.reported, e.received = map[string]string{}, map[string]time.Time{}
	}
	e.received[node] = time.Now()
	if e.reported[node] != digest {
		e.reported[node] = digest
		e.Changed.Notify()
	}
}

// Receive takes a message from an authenticated node, and reports whether it was meant for this package.
func (e *Exchange) Receive(node string, message []byte) bool {
	digest, ok := bytes.CutPrefix(message, []byte(messagePrefix))
	if ok && len(digest) <= maxDigest {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.record(node, string(digest))
	}
	return ok
}

// Digests returns the digest of each node with an agent, or its marker if it has not reported one.
func (e *Exchange) Digests() map[string]string {
	all := e.Nodes.Enforced()
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, digest := range e.reported {
		if isMarker(all[node]) {
			all[node] = digest
		}
	}
	return all
}

// Writes reports whether this agent should write conditions now. A new writer first gives all agents time to report to it. An agent
// that is cut off from most nodes does not write, because it would keep overwriting the conditions of the majority's writer.
func (e *Exchange) Writes() bool {
	elapsed, writer := e.tenure()
	if !writer {
		return false
	}
	annotations, missing := e.Nodes.Enforced(), 0
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, annotation := range annotations {
		if isMarker(annotation) && time.Since(e.received[node]) > handover {
			missing++
		}
	}
	return missing == 0 || elapsed >= handover && 2*missing < len(annotations)
}

// tenure returns for how long this agent has been the writer. Otherwise it drops other nodes' reports, which would become stale.
func (e *Exchange) tenure() (elapsed time.Duration, writer bool) {
	writer = e.Writer() == e.Node
	e.mu.Lock()
	defer e.mu.Unlock()
	if !writer {
		e.writerSince = time.Time{}
		maps.DeleteFunc(e.reported, func(node, _ string) bool { return node != e.Node })
		maps.DeleteFunc(e.received, func(node string, _ time.Time) bool { return node != e.Node })
		return 0, false
	}
	if e.writerSince.IsZero() {
		e.writerSince = time.Now()
	}
	return time.Since(e.writerSince), true
}
