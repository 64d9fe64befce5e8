// Package exchange delivers each node's [conditions.Report] to the writer. The writer is the agent that writes status
// conditions: the first live agent by name.
//
// In a small cluster, the report is an annotation of the Node, which other programs may read. Every agent watches every
// Node, so the API traffic of one policy change then grows with the square of the number of nodes. In direct mode, the
// annotation is a constant marker, and each agent sends its report to the writer through the tunnel, which
// authenticates the sender.
//
// Invariants:
//   - A node counts as enforcing a digest only after it has reported that digest. A marker never equals a digest.
//   - If the writer's annotation is a digest, all agents put their digests in annotations. While the agents disagree
//     on the mode, as during a rollout, a writer that annotates thus needs no tunnel to get the reports.
//   - An agent that leaves direct mode replaces the marker with its digest, so a change of mode needs no cleanup.
//
// Out of scope: computing digests and conditions.
package exchange

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/conditions"
)

const (
	// markerPrefix starts the annotation value of a node that sends its report directly. The node's name follows, which
	// makes each value unique, so that a program that compares annotations does not conclude that nodes have the same
	// policies.
	markerPrefix = "direct:"
	// maxReportLen is the length of the longest report that Receive accepts. It has room for one byte per
	// EgressGateway.
	maxReportLen = 640
	// reportTimeout is how long the writer waits for a node's report. Agents resend theirs every five seconds.
	reportTimeout = 15 * time.Second
	// jitterPerNode scales the random delay before a report is sent, so that the agents' messages do not all reach the
	// writer's socket at once.
	jitterPerNode = 500 * time.Microsecond
)

// Nodes accesses the report annotation of Node objects. PolicyDigests returns it for every Node that has one, and
// PublishPolicyDigest sets it on the local Node if it differs.
type Nodes interface {
	PolicyDigests() map[string]string
	PublishPolicyDigest(ctx context.Context, value string) error
}

// Exchange publishes one agent's report and collects those of other agents. Set its fields before use. Its
// methods may be called concurrently.
type Exchange struct {
	Node  string
	Nodes Nodes
	Mode  Mode
	// ClusterSize returns the number of nodes, with or without an agent. Only Automatic needs it.
	ClusterSize func() int
	// WriterName returns the name of the agent that writes the conditions: the first live agent by name.
	WriterName func() string
	// Send sends a message to a node. Delivery is not guaranteed.
	Send func(node string, message []byte)
	// Changed is notified when a received report differs from the node's previous one.
	Changed task.Signal

	mu           sync.Mutex
	reportByNode map[string]conditions.Report // latest report by node name, including the local node
	reportedAt   map[string]time.Time         // when each node last sent its report
	writerSince  time.Time                    // when this agent became the writer; zero if it is not the writer
}

// Publish makes this node's report known to the writer. Call it after each change and every five seconds.
func (e *Exchange) Publish(ctx context.Context, report conditions.Report) error {
	annotations, writer := e.Nodes.PolicyDigests(), e.WriterName()
	e.trackWriter(writer)
	e.recordLocal(report, annotations)
	writerAnnotation := annotations[writer]
	if !e.isDirect(annotations) || writer != e.Node && writerAnnotation != "" && !isMarker(writerAnnotation) {
		return e.Nodes.PublishPolicyDigest(ctx, report.String())
	}
	if writer != e.Node {
		if !task.Sleep(ctx, rand.N(time.Duration(1+len(annotations))*jitterPerNode)) {
			return ctx.Err()
		}
		e.Send(writer, peermessage.EnforcementReport.Encode([]byte(report.String())))
	}
	return e.Nodes.PublishPolicyDigest(ctx, markerPrefix+e.Node)
}

func isMarker(annotation string) bool { return strings.HasPrefix(annotation, markerPrefix) }

// recordLocal records the local report, and drops those of deleted Nodes. If the local policy digest changed, it also
// drops other nodes' reports of the old digest. Reverting the policy change would make the old digest current again,
// and stale reports must not count as confirming it.
func (e *Exchange) recordLocal(report conditions.Report, annotations map[string]string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	previous := e.reportByNode[e.Node].Policies
	maps.DeleteFunc(e.reportByNode, func(node string, reported conditions.Report) bool {
		return node != e.Node && (annotations[node] == "" || report.Policies != previous && reported.Policies == previous)
	})
	maps.DeleteFunc(e.reportedAt, func(node string, _ time.Time) bool { return annotations[node] == "" })
	e.recordLocked(e.Node, report)
}

func (e *Exchange) recordLocked(node string, report conditions.Report) {
	if e.reportByNode == nil {
		e.reportByNode, e.reportedAt = map[string]conditions.Report{}, map[string]time.Time{}
	}
	e.reportedAt[node] = time.Now()
	if e.reportByNode[node] != report {
		e.reportByNode[node] = report
		e.Changed.Notify()
	}
}

// Receive handles the body of a peermessage.EnforcementReport from an authenticated node.
func (e *Exchange) Receive(node string, report []byte) {
	if len(report) <= maxReportLen {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.recordLocked(node, conditions.ParseReport(string(report)))
	}
}

// Membership names the cluster's nodes. Each list is in any order, and may repeat a name.
type Membership struct {
	All []string
	// LiveNodes has the nodes whose agents respond. It may include a node whose Node was deleted.
	LiveNodes []string
	// UnmigratedNodes has the nodes whose pods still use another CNI plugin.
	UnmigratedNodes []string
}

// Collect returns the nodes that can run pods, sorted by name, or false if this agent must not write conditions now. A
// new writer first waits for the other agents, for up to reportTimeout. Only the writer calls membership.
func (e *Exchange) Collect(membership func() Membership) ([]conditions.Node, bool) {
	elapsed, isWriter := e.trackWriter(e.WriterName())
	if !isWriter {
		return nil, false
	}
	m, live := membership(), map[string]bool{}
	reports, complete := e.latestReports()
	for _, name := range m.LiveNodes {
		live[name] = true
	}
	for _, name := range m.All {
		if _, reported := reports[name]; !reported && live[name] {
			reports[name] = conditions.Report{}
		}
	}
	for _, name := range m.UnmigratedNodes {
		reports[name] = conditions.Report{}
	}
	var nodes []conditions.Node
	for _, name := range slices.Sorted(maps.Keys(reports)) {
		nodes = append(nodes, conditions.Node{Name: name, Report: reports[name], Live: live[name]})
	}
	return nodes, complete && conditions.MajorityIsLive(nodes) || elapsed >= reportTimeout
}

// latestReports returns the report of each annotated Node. complete is false if a direct report is overdue.
func (e *Exchange) latestReports() (reports map[string]conditions.Report, complete bool) {
	annotations := e.Nodes.PolicyDigests()
	reports, complete = map[string]conditions.Report{}, true
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, annotation := range annotations {
		if isMarker(annotation) {
			reports[node] = e.reportByNode[node]
			complete = complete && time.Since(e.reportedAt[node]) <= reportTimeout
		} else {
			reports[node] = conditions.ParseReport(annotation)
		}
	}
	return reports, complete
}

// trackWriter reports whether this agent is the writer, and for how long it has been. If it is not, trackWriter drops
// the other nodes' reports, which would become stale.
func (e *Exchange) trackWriter(writer string) (elapsed time.Duration, isWriter bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if writer != e.Node {
		e.writerSince = time.Time{}
		maps.DeleteFunc(e.reportByNode, func(node string, _ conditions.Report) bool { return node != e.Node })
		maps.DeleteFunc(e.reportedAt, func(node string, _ time.Time) bool { return node != e.Node })
		return 0, false
	}
	if e.writerSince.IsZero() {
		e.writerSince = time.Now()
	}
	return time.Since(e.writerSince), true
}
