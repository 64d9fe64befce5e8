package announce

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/task"
)

const (
	verifyInterval = 5 * time.Second
	// nodesPerRound is how many nodes are queried in each interval. It is not zero, because a watch lags for some time
	// before that can be noticed. nodesPerRoundBehind applies once it is noticed.
	nodesPerRound       = 8
	nodesPerRoundBehind = 200
	// maxQueuedQueries limits the received queries that wait for the table.
	maxQueuedQueries = 128
)

// query asks this node to correct the sender's assignments.
type query struct {
	sender      Node
	assignments []identity.Assignment
}

// readFunc calls its argument while the table does not change.
type readFunc = func(func(identity.Assignments))

// Verify repairs lost announcements until ctx is canceled. It sends each node in turn the pods that the table has for
// that node's IPs, and answers such queries with an announcement for each wrong one. read must call its argument while
// the table does not change. isBehind reports whether the table is known to miss changes from the API server.
func (a *Announcer) Verify(ctx context.Context, read func(func(identity.Assignments)), isBehind func() bool) {
	due := time.After(verifyInterval)
	next := rand.IntN(1 << 16) // so that all nodes do not query the same ones at once
	for {
		select {
		case <-ctx.Done():
			return
		case q := <-a.queries:
			a.respond(read, q)
		case <-due:
			due = a.nextRound()
			count := nodesPerRound
			if isBehind() {
				count = nodesPerRoundBehind
			}
			a.queryNodes(read, next, count)
			next += count
		}
	}
}

// nextRound returns the timer of the next round. In a small cluster, all nodes send their queries when they wake up
// anyway. In a large one, so many simultaneous queries could overflow a node's queue.
func (a *Announcer) nextRound() <-chan time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.nodes) <= nodesPerRound {
		return task.AfterAligned(verifyInterval)
	}
	return time.After(verifyInterval)
}

// queryNodes queries count nodes from the position first. It adds up to count nodes whose announcements contradict a
// pod's status, because that pod is denied in error if a later announcement was lost.
func (a *Announcer) queryNodes(read readFunc, first, count int) {
	a.mu.Lock()
	nodes := a.nodes
	a.mu.Unlock()
	var names []string
	for i := range min(count, len(nodes)) {
		names = append(names, nodes[(first+i)%len(nodes)].Name)
	}
	var byNode map[string][]identity.Assignment
	read(func(t identity.Assignments) { byNode = t.AssignmentsOn(append(names, t.DisputedNodes(count)...)) })
	skipped := a.skippedNodes()
	for _, n := range nodes {
		if len(byNode[n.Name]) > 0 && !skipped[n.Name] {
			a.sendToNode(n, encodeQueries(byNode[n.Name]))
		}
	}
}

// respond sends the sender of a query an announcement for each wrong assignment. It answers from the node's
// attachments, once the watches have synced. It calls an IP free only if no status lists it either, because pods of a
// previous CNI plugin have no attachment. The answer's sequence number exceeds the query's.
func (a *Announcer) respond(read readFunc, q query) {
	var packets [][]byte
	read(func(t identity.Assignments) {
		// The table cannot change here, so the announcement of any later change gets a higher sequence number.
		a.mu.Lock()
		sequence := a.nextSequence()
		a.mu.Unlock()
		for _, assignment := range q.assignments {
			owner, wrong := t.CheckAssignment(assignment)
			if !wrong {
				continue
			}
			// The sender has a higher sequence number if this node's clock went back before the agent started.
			packet, err := encodeAnnouncement(identity.Announcement{
				PodRef: owner, Addresses: []netip.Addr{assignment.Address}, Sequence: max(sequence, assignment.Sequence+1),
			})
			if err == nil { // Announce has already failed for a name that is too long
				packets = append(packets, packet)
			}
		}
	})
	a.sendToNode(q.sender, packets)
}

// queueQuery drops a query that is malformed or finds the queue full. Its sender asks again in a later round.
func (a *Announcer) queueQuery(sender Node, body []byte) {
	assignments, err := parseQuery(body)
	if err != nil {
		return
	}
	select {
	case a.queries <- query{sender, assignments}:
	default:
	}
}
