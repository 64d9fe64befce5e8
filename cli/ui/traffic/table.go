// Package traffic turns flow records into what the web UI shows.
//
// Input: the agents' records, which a [Table] collects, and a [Query] with traffic histories and a filter. Output: a
// [View] with one row per client, server and port, and the newest records.
//
// Invariants:
//   - Repeats of a connection never displace another connection, and allowed traffic never displaces denials.
//   - Memory and the size of a View are bounded. A View states the time before which it may lack something.
//   - A denial stays current until a later record shows that the same pods, or their replacements, were allowed.
//
// Out of scope: reading the records, and the syntax of filters (package flows).
package traffic

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy/flow"
)

// The limits of a Table, for each verdict. At a limit, the Table forgets the older half.
const (
	maxEntries = 100_000
	maxRecords = 10_000
)

// Table holds the distinct connections between pods and IPs, and the newest records. The zero value is ready to use. It
// is safe for concurrent use.
type Table struct {
	mu              sync.Mutex
	allowed, denied verdictTable
	// entriesByPath has the entries of both verdicts.
	entriesByPath map[path][]*entry
	owners        map[string]*flow.Owner // by pod, so that entries share their labels
	buckets       map[int64]*Bucket      // by bucketNumber
	lost          uint64
}

// verdictTable is the part of a Table that has one verdict.
type verdictTable struct {
	entries []*entry
	records []*flow.Record
	// Entries and records up to these times have been forgotten.
	entriesCut, recordsCut time.Time
}

// path identifies the connections between two pods or IPs on one port, in one direction.
type path struct {
	client, server     string // pod names, or empty
	clientIP, serverIP netip.Addr
	port               uint16
	protocol           string
	direction          flow.Direction
}

func pathOf(r *flow.Record) path {
	return path{
		client: r.Source.QualifiedPodName(), server: r.Destination.QualifiedPodName(), clientIP: r.Source.Address, serverIP: r.Destination.Address,
		port: r.Destination.Port, protocol: r.Protocol, direction: r.Direction,
	}
}

// entry represents the records of one path that no filter can tell apart.
type entry struct {
	*flow.Record // the newest
	count        uint64
	first        time.Time
	// since and until are the first and last proof of this entry's outcome after the path last changed to it.
	since, until               time.Time
	row                        rowKey
	storedKind                 storedKind
	clientLabels, serverLabels string
}

func newEntry(r *flow.Record) *entry {
	row := rowOf(r)
	return &entry{Record: r, first: r.Time, row: row, storedKind: storedKindOf(r, row), clientLabels: labelsOf(r.Source), serverLabels: labelsOf(r.Destination)}
}

func labelsOf(e flow.Endpoint) string {
	if e.QualifiedPodName() == "" {
		return ""
	}
	return labelsKey(e.Namespace, e.Labels)
}

func labelsKey(namespace string, podLabels map[string]string) string {
	return namespace + "/" + labels.Set(podLabels).String()
}

// represents reports whether r, which has the path of e, belongs to e.
func (e *entry) represents(r *flow.Record) bool {
	isSameOrigin := e.Node == r.Node && e.FromNotice == r.FromNotice
	isSameTarget := e.Service == r.Service && e.Destination.Domain == r.Destination.Domain
	return isSameOrigin && isSameTarget && e.Source.Owner == r.Source.Owner && e.Destination.Owner == r.Destination.Owner &&
		e.DecisionText() == r.DecisionText()
}

func (t *Table) partOf(verdict flow.Verdict) *verdictTable {
	if verdict == flow.Denied {
		return &t.denied
	}
	return &t.allowed
}

// Add adds a record. A record with Open set is not a new connection, and only shows that the connection is in use.
func (t *Table) Add(r flow.Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entriesByPath == nil {
		t.entriesByPath, t.owners, t.buckets = map[path][]*entry{}, map[string]*flow.Owner{}, map[int64]*Bucket{}
	}
	r.Source.Owner, r.Destination.Owner = t.intern(r.Source.Owner), t.intern(r.Destination.Owner)
	t.lost += r.Lost
	part := t.partOf(r.Verdict)
	if r.Lost == 0 && r.Stray == "" {
		t.addToEntry(part, &r)
		t.addToBucket(&r)
	}
	if !r.Open {
		part.records = append(part.records, new(r)) // a copy, because a View adds the Service to it
	}
	if len(part.records) > maxRecords {
		_, part.records, part.recordsCut = halve(part.records, part.recordsCut, func(r *flow.Record) time.Time { return r.Time })
	}
	if len(part.entries) > maxEntries {
		t.forgetOlderEntries(part)
	}
}

// intern returns the stored owner that equals o.
func (t *Table) intern(o *flow.Owner) *flow.Owner {
	if o == nil {
		return nil
	}
	key := o.Namespace + "/" + o.Pod + "/" + o.Node
	if known := t.owners[key]; known == nil || !maps.Equal(known.Labels, o.Labels) {
		t.owners[key] = o
	}
	return t.owners[key]
}

func (t *Table) addToEntry(part *verdictTable, r *flow.Record) {
	key := pathOf(r)
	siblings := t.entriesByPath[key]
	i := slices.IndexFunc(siblings, func(e *entry) bool { return e.represents(r) })
	if i < 0 {
		i, siblings = len(siblings), append(siblings, newEntry(r))
		t.entriesByPath[key], part.entries = siblings, append(part.entries, siblings[i])
	}
	e := siblings[i]
	if provesVerdict(r) {
		hasChanged := slices.ContainsFunc(siblings, func(other *entry) bool { return !other.hasOutcomeOf(e) && other.until.After(e.since) })
		if e.since.IsZero() || hasChanged {
			e.since = r.Time
		}
		if r.Time.After(e.until) {
			e.until = r.Time
		}
	}
	if !r.Open {
		e.count += max(r.Count, 1)
	}
	if r.Time.After(e.Time) {
		e.Record = r
	}
}

// provesVerdict reports whether a new connection would have got the verdict of r. An agent lists only the open
// connections that the policies allow now, but one can outlast a domain rule's DNS answer, or its egress gateway.
func provesVerdict(r *flow.Record) bool {
	isNew := !r.Open && !r.AlreadyOpen
	return isNew || r.Destination.Domain == "" && r.EgressGateway == nil
}

func (t *Table) forgetOlderEntries(part *verdictTable) {
	var older []*entry
	older, part.entries, part.entriesCut = halve(part.entries, part.entriesCut, func(e *entry) time.Time { return e.Time })
	for _, e := range older {
		key := pathOf(e.Record)
		if t.entriesByPath[key] = slices.DeleteFunc(t.entriesByPath[key], func(other *entry) bool { return other == e }); len(t.entriesByPath[key]) == 0 {
			delete(t.entriesByPath, key)
		}
	}
	clear(t.owners) // drops the deleted pods
}

// halve splits all by time. cut is the newest time of the older half, or previousCut if that is later.
func halve[T any](all []T, previousCut time.Time, timeOf func(T) time.Time) (older, newer []T, cut time.Time) {
	slices.SortFunc(all, func(a, b T) int { return timeOf(a).Compare(timeOf(b)) })
	middle := len(all) / 2
	return all[:middle], slices.Clone(all[middle:]), latestSince(time.Time{}, previousCut, timeOf(all[middle-1]))
}

// The chart of recent traffic has chartBuckets bars of bucketSeconds each.
const chartBuckets, bucketSeconds = 60, 5

// Bucket counts the connections of one bar of the chart.
type Bucket struct {
	Allowed uint64 `json:"allowed"`
	Denied  uint64 `json:"denied"`
}

func bucketNumber(at time.Time) int64 { return at.Unix() / bucketSeconds }

// addToBucket counts a connection between two pods only at ingress, where the last verdict is given.
func (t *Table) addToBucket(r *flow.Record) {
	if r.Open || r.FromNotice || isPreliminary(r) {
		return
	}
	number := bucketNumber(r.Time)
	if t.buckets[number] == nil {
		const maxClockSkew = time.Hour
		maps.DeleteFunc(t.buckets, func(n int64, _ *Bucket) bool { return n < bucketNumber(r.Time.Add(-maxClockSkew)) })
		t.buckets[number] = &Bucket{}
	}
	if r.Verdict == flow.Denied {
		t.buckets[number].Denied += r.Count
	} else {
		t.buckets[number].Allowed += r.Count
	}
}

// chart returns the buckets up to now, oldest first.
func (t *Table) chart(now time.Time) []Bucket {
	all := make([]Bucket, chartBuckets)
	for i := range all {
		if b := t.buckets[bucketNumber(now)-int64(chartBuckets-1-i)]; b != nil {
			all[i] = *b
		}
	}
	return all
}
