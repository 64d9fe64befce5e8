package recorder

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy/history"
)

const (
	// ReportInterval is how often SendReport must be called.
	ReportInterval = 10 * time.Second
	// candidateCount is the number of live nodes, the first by name, that receive reports and may coordinate.
	candidateCount = 3
	// pipelineDelay is the time that a connection may take from the kernel to the Recorder.
	pipelineDelay = 2 * time.Second

	// maxReportedNamespaces limits the namespaces that a report lists, so that the report fits in one message.
	maxReportedNamespaces = 85
)

// reportHeader and reportedNamespace are the wire format of a report: one header and any number of namespaces.
type reportHeader struct {
	Started  int64  // when the sender started to record, in Unix milliseconds
	Lag      uint16 // seconds; the age of the oldest unstored observation in the namespaces that are not listed
	CanWrite bool
}

type reportedNamespace struct {
	NameHash uint32
	ObjectID uint32 // the object that has the sender's stored observations; 0 if there are none
	Lag      uint16
}

// report is a node's progress as of the time received.
type report struct {
	reportHeader
	namespaces []reportedNamespace
	received   time.Time
}

// progress returns the time until which the node has stored a namespace's observations, and in which object. It also
// reports whether the namespace is listed.
func (p report) progress(nameHash uint32) (until time.Time, objectID uint32, listed bool) {
	n := reportedNamespace{Lag: p.Lag}
	i := slices.IndexFunc(p.namespaces, func(n reportedNamespace) bool { return n.NameHash == nameHash })
	if i >= 0 {
		n = p.namespaces[i]
	}
	if n.Lag == math.MaxUint16 {
		return time.Time{}, n.ObjectID, i >= 0
	}
	return p.received.Add(-time.Duration(n.Lag) * time.Second), n.ObjectID, i >= 0
}

// SendReport sends this node's progress to the nodes that may be the coordinator.
func (r *Recorder) SendReport() {
	live, nodeCount := r.Nodes()
	candidates := firstNames(live)
	r.mu.Lock()
	own := r.ownReport()
	r.coordinator.liveNodes, r.coordinator.nodeCount, r.coordinator.candidates = live, nodeCount, candidates
	r.storeReport(r.Node, own)
	r.mu.Unlock()
	body := new(bytes.Buffer)
	_ = binary.Write(body, binary.BigEndian, own.reportHeader) // fixed-size values and a buffer cannot fail
	_ = binary.Write(body, binary.BigEndian, own.namespaces)
	for _, node := range candidates {
		if node != r.Node {
			r.Send(node, peermessage.HistoryReport.Encode(body.Bytes()))
		}
	}
}

// firstNames returns the first candidateCount distinct names, in order.
func firstNames(names []string) (first []string) {
	for _, name := range names {
		if i, found := slices.BinarySearch(first, name); !found && i < candidateCount {
			first = slices.Insert(first, i, name)
			first = first[:min(len(first), candidateCount)]
		}
	}
	return first
}

func (r *Recorder) ownReport() report {
	now := r.Now()
	lag := func(since time.Time) uint16 { return uint16(min(math.Ceil(now.Sub(since).Seconds()), math.MaxUint16)) }
	own := report{reportHeader{r.started.UnixMilli(), lag(now.Add(-pipelineDelay)), now.After(r.pausedUntil.Add(ReportInterval))}, nil, now}
	for name, until := range r.storedUntil(now) {
		own.namespaces = append(own.namespaces, reportedNamespace{hash32(name), r.namespaces[name].objectID, lag(until)})
	}
	if len(own.namespaces) > maxReportedNamespaces {
		rand.Shuffle(len(own.namespaces), func(i, j int) { own.namespaces[i], own.namespaces[j] = own.namespaces[j], own.namespaces[i] })
		slices.SortStableFunc(own.namespaces, func(a, b reportedNamespace) int { return cmp.Compare(b.Lag, a.Lag) })
		own.Lag, own.namespaces = own.namespaces[maxReportedNamespaces].Lag, own.namespaces[:maxReportedNamespaces]
	}
	return own
}

// storedUntil returns, for each namespace with local state, the time before which all observations are stored.
func (r *Recorder) storedUntil(now time.Time) map[string]time.Time {
	all := map[string]time.Time{}
	for name, n := range r.namespaces {
		all[name] = history.Earlier(now.Add(-pipelineDelay), history.Earlier(n.pendingSince, n.syncingSince))
	}
	for _, e := range r.pending.entries {
		if until, exists := all[e.Subject.Namespace]; exists {
			all[e.Subject.Namespace] = history.Earlier(until, e.FirstSeen)
		}
	}
	return all
}

// Receive handles the body of a peermessage.HistoryReport or HistoryReload from an authenticated node.
func (r *Recorder) Receive(node string, kind peermessage.Kind, body []byte) {
	if kind == peermessage.HistoryReload {
		r.mu.Lock()
		defer r.mu.Unlock()
		if n := r.namespaces[string(body)]; n != nil {
			r.markPending(n, r.Now())
		}
		return
	}
	reader, p := bytes.NewReader(body), report{received: r.Now()}
	if binary.Read(reader, binary.BigEndian, &p.reportHeader) != nil {
		return
	}
	size := binary.Size(reportedNamespace{})
	p.namespaces = make([]reportedNamespace, min(reader.Len()/size, maxReportedNamespaces))
	if binary.Read(reader, binary.BigEndian, p.namespaces) == nil && reader.Len() == 0 {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.storeReport(node, p)
	}
}
