// Package digests delivers each node's digest of its ClusterNetworkPolicies to the writer. The writer is the agent that
// writes the policies' status conditions: the first live agent by name.
//
// By default, the digest is an annotation of the Node, which other programs may read. Every agent watches every Node,
// so the API traffic of one policy change then grows with the square of the number of nodes. With Exchange.Direct, the
// annotation is a constant marker, and each agent sends its digest to the writer through the tunnel, which
// authenticates the sender.
//
// Invariants:
//   - A node counts as enforcing a digest only after it has reported that digest. A marker never equals a digest, so
//     older agents do not miscount either.
//   - If the writer's annotation is a digest, the writer may be an older agent that reads only annotations. All agents
//     then put their digests in annotations.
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
	// markerPrefix starts the annotation value of a node that sends its digest directly. The node's name follows, which
	// makes each value unique, so that a program that compares annotations does not conclude that nodes have the same
	// policies.
	markerPrefix = "direct:"
	// messagePrefix starts a message that carries a digest. It is not valid JSON, so an older agent discards the
	// message.
	messagePrefix = "cluster-policies "
	// maxDigestLen has room for one byte per EgressGateway.
	maxDigestLen = 640
	// gatewaySeparator precedes the node's report about EgressGateways. Both are in one value, so that an older agent,
	// which ignores those objects, erases the report when it replaces a newer one.
	gatewaySeparator = "+"
	// firewallSeparator precedes the report about NodeFirewalls, which comes last.
	firewallSeparator = "~"
	// reportTimeout is how long the writer waits for a node's digest. Agents resend theirs every five seconds.
	reportTimeout = 15 * time.Second
	// jitterPerNode scales the random delay before a digest is sent, so that the agents' messages do not all reach the
	// writer's socket at once.
	jitterPerNode = 500 * time.Microsecond
)

// Nodes accesses the digest annotation of Node objects. Enforced returns it for every Node that has one, and
// PublishEnforced sets it on the local Node if it differs.
type Nodes interface {
	Enforced() map[string]string
	PublishEnforced(ctx context.Context, value string) error
}

// Exchange publishes one agent's policy digest and collects those of other agents. Set its fields before use. Its
// methods may be called concurrently.
type Exchange struct {
	Node  string
	Nodes Nodes
	// Direct sends the digest to the writer instead of storing it in the Node's annotation.
	Direct bool
	// Writer returns the name of the agent that writes the conditions: the first live agent by name.
	Writer func() string
	// Send sends a message to a node. Delivery is not guaranteed.
	Send func(node string, message []byte)
	// Changed is notified when a received digest differs from the node's previous one.
	Changed task.Signal

	mu           sync.Mutex
	digestByNode map[string]string    // latest digest by node name, including the local node
	reportedAt   map[string]time.Time // when each node last reported its digest
	writerSince  time.Time            // when this agent became the writer; zero if it is not the writer
}

// Publish makes this node's digest known to the writer. Call it after each change and every five seconds.
func (e *Exchange) Publish(ctx context.Context, digest string) error {
	annotations, writer := e.Nodes.Enforced(), e.Writer()
	e.recordLocal(digest, annotations)
	writerAnnotation := annotations[writer]
	if !e.Direct || writer != e.Node && writerAnnotation != "" && !isMarker(writerAnnotation) {
		return e.Nodes.PublishEnforced(ctx, digest)
	}
	if writer != e.Node {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(rand.N(time.Duration(1+len(annotations)) * jitterPerNode)):
		}
		e.Send(writer, []byte(messagePrefix+digest))
	}
	return e.Nodes.PublishEnforced(ctx, markerPrefix+e.Node)
}

// WithGateways returns the value to publish for a digest and a report about EgressGateways, which may be empty.
func WithGateways(digest, report string) string {
	return strings.TrimSuffix(digest+gatewaySeparator+report, gatewaySeparator)
}

// WithFirewall appends a report about NodeFirewalls, which may be empty, to the result of WithGateways.
func WithFirewall(value, report string) string {
	return strings.TrimSuffix(value+firewallSeparator+report, firewallSeparator)
}

// policyDigest returns a published value without the reports about other objects.
func policyDigest(value string) string {
	value, _, _ = strings.Cut(value, firewallSeparator)
	digest, _, _ := strings.Cut(value, gatewaySeparator)
	return digest
}

func isMarker(annotation string) bool { return strings.HasPrefix(annotation, markerPrefix) }

// recordLocal records the local digest, and drops the reports of deleted Nodes. If the local digest changed, it also
// drops other nodes' reports of the old digest. Reverting the policy change would make the old digest current again,
// and stale reports must not count as confirming it.
func (e *Exchange) recordLocal(digest string, annotations map[string]string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	previous := policyDigest(e.digestByNode[e.Node])
	maps.DeleteFunc(e.digestByNode, func(node, reported string) bool {
		return node != e.Node && (annotations[node] == "" || policyDigest(digest) != previous && policyDigest(reported) == previous)
	})
	maps.DeleteFunc(e.reportedAt, func(node string, _ time.Time) bool { return annotations[node] == "" })
	e.recordLocked(e.Node, digest)
}

func (e *Exchange) recordLocked(node, digest string) {
	if e.digestByNode == nil {
		e.digestByNode, e.reportedAt = map[string]string{}, map[string]time.Time{}
	}
	e.reportedAt[node] = time.Now()
	if e.digestByNode[node] != digest {
		e.digestByNode[node] = digest
		e.Changed.Notify()
	}
}

// Receive handles a message from an authenticated node, and reports whether it was a digest message.
func (e *Exchange) Receive(node string, message []byte) bool {
	digest, ok := bytes.CutPrefix(message, []byte(messagePrefix))
	if ok && len(digest) <= maxDigestLen {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.recordLocked(node, string(digest))
	}
	return ok
}

// Digests returns the digest of each node that runs an agent, or the node's marker if it has not reported a digest.
func (e *Exchange) Digests() map[string]string {
	all := e.published()
	for node, value := range all {
		all[node] = policyDigest(value)
	}
	return all
}

// GatewayReports returns the report about EgressGateways of each node that runs an agent. It may be empty.
func (e *Exchange) GatewayReports() map[string]string {
	all := e.published()
	for node, value := range all {
		value, _, _ = strings.Cut(value, firewallSeparator)
		_, all[node], _ = strings.Cut(value, gatewaySeparator)
	}
	return all
}

// FirewallReports returns the report about NodeFirewalls of each node that runs an agent. It may be empty.
func (e *Exchange) FirewallReports() map[string]string {
	all := e.published()
	for node, value := range all {
		_, all[node], _ = strings.Cut(value, firewallSeparator)
	}
	return all
}

func (e *Exchange) published() map[string]string {
	all := e.Nodes.Enforced()
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, digest := range e.digestByNode {
		if isMarker(all[node]) {
			all[node] = digest
		}
	}
	return all
}

// Writes reports whether this agent should write conditions now. A new writer first waits for the other agents'
// digests. An agent that is cut off from most nodes does not write, because it would keep overwriting the conditions
// written by the majority's writer.
func (e *Exchange) Writes() bool {
	elapsed, writer := e.timeAsWriter()
	if !writer {
		return false
	}
	annotations, missing := e.Nodes.Enforced(), 0
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, annotation := range annotations {
		if isMarker(annotation) && time.Since(e.reportedAt[node]) > reportTimeout {
			missing++
		}
	}
	return missing == 0 || elapsed >= reportTimeout && 2*missing < len(annotations)
}

// timeAsWriter reports whether this agent is the writer, and for how long it has been. If it is not, timeAsWriter drops
// the other nodes' reports, which would become stale.
func (e *Exchange) timeAsWriter() (elapsed time.Duration, writer bool) {
	writer = e.Writer() == e.Node
	e.mu.Lock()
	defer e.mu.Unlock()
	if !writer {
		e.writerSince = time.Time{}
		maps.DeleteFunc(e.digestByNode, func(node, _ string) bool { return node != e.Node })
		maps.DeleteFunc(e.reportedAt, func(node string, _ time.Time) bool { return node != e.Node })
		return 0, false
	}
	if e.writerSince.IsZero() {
		e.writerSince = time.Now()
	}
	return time.Since(e.writerSince), true
}
