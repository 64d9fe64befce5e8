package flowexport

import (
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// maxQueued limits the waiting records of each verdict, so that allowed traffic cannot displace denials.
// Those of the node firewall have their own limit, so that a port scan cannot either.
const maxQueued = 4096

// Causes of lost records, as shown to the operator.
const (
	causeStart          = "the agent started; an unknown number of earlier flows was not exported"
	causeSlowCollector  = "the export was read too slowly"
	causeUnacknowledged = "the export's container stopped while it was writing them"
)

type queueClass struct {
	verdict  flow.Verdict
	firewall bool
}

type lossKey struct {
	verdict flow.Verdict
	cause   string
}

// queue holds the records that wait to be sent, and accounts for those that are lost. It is safe for concurrent use.
type queue struct {
	node    string
	changed task.Signal

	mu             sync.Mutex
	records        []flow.Record
	countByClass   map[queueClass]int // length of records, by class
	unreported     map[lossKey]uint64 // losses that have no loss record yet
	exported, lost uint64
}

func newQueue(node string) *queue {
	return &queue{node: node, countByClass: map[queueClass]int{}, unreported: map[lossKey]uint64{}}
}

// markStart queues the loss record that stands for the time before the agent started. Its count of 1 is a placeholder,
// and so is not added to the total.
func (q *queue) markStart(v flow.Verdict) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.records = append(q.records, flow.Record{Time: time.Now(), Node: q.node, Verdict: v, Lost: 1, LossCause: causeStart})
	q.changed.Notify()
}

// add queues records without blocking. It skips copies of other nodes' records, which those nodes export.
func (q *queue) add(records []flow.Record) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range records {
		q.lost += r.Lost
		switch class := (queueClass{r.Verdict, r.Firewall != ""}); {
		case r.FromNotice:
		case q.countByClass[class] < maxQueued:
			q.countByClass[class]++
			q.records = append(q.records, r)
		default:
			q.addLossLocked(r, causeSlowCollector)
		}
	}
	q.changed.Notify()
}

// addLossLocked notes that r will not be exported. If r is a loss record, its own count and cause are reported later.
func (q *queue) addLossLocked(r flow.Record, cause string) {
	if r.Lost > 0 {
		q.unreported[lossKey{r.Verdict, r.LossCause}] += r.Lost
		return
	}
	q.unreported[lossKey{r.Verdict, cause}]++
	q.lost++
}

// take removes and returns the queued records, followed by loss records for those that did not fit.
func (q *queue) take() []flow.Record {
	q.mu.Lock()
	defer q.mu.Unlock()
	records := q.records
	for key, n := range q.unreported {
		records = append(records, flow.Record{Time: time.Now(), Node: q.node, Verdict: key.verdict, Lost: n, LossCause: key.cause})
	}
	q.records = nil
	clear(q.countByClass)
	clear(q.unreported)
	return records
}

// acknowledge counts the records of a batch that was written.
func (q *queue) acknowledge(batch []flow.Record) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range batch {
		if r.Lost == 0 {
			q.exported++
		}
	}
}

// abandon reports the records of a batch as lost, although they may have been written.
func (q *queue) abandon(batch []flow.Record) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range batch {
		q.addLossLocked(r, causeUnacknowledged)
	}
	q.changed.Notify()
}

func (q *queue) counts() (exported, lost uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.exported, q.lost
}
