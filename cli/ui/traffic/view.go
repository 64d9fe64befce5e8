package traffic

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// maxListedRecords is the number of records in a View.
const maxListedRecords = 300

// Query selects the contents of a View.
type Query struct {
	Now time.Time
	// Since is the start of the time range. LayoutSince is not later, and keeps the boxes of a connection on the map
	// after the connection has left the range.
	Since, LayoutSince time.Time
	// InScope selects the records that the map is laid out for, and Matches selects those that it shows.
	InScope, Matches flow.Matcher
	// Policy is the name of the policy whose denials the View lists, if any.
	Policy  string
	History History
	Pods    Pods
	// IsAnswering reports whether a node supplies its own records, so that other nodes' copies are redundant.
	IsAnswering func(node string) bool
}

// History holds the entries of traffic histories.
type History struct{ entries []*entry }

// NewHistory returns the History of records that have a flow.Summary.
func NewHistory(records []flow.Record) (h History) {
	for i, r := range records {
		e := newEntry(&records[i])
		e.first, e.since = r.Summary.First, r.Summary.First
		e.until = r.Time
		h.entries = append(h.entries, e)
	}
	return h
}

// IsEmpty reports whether h has no entries.
func (h History) IsEmpty() bool { return len(h.entries) == 0 }

// View is the traffic that the page shows.
type View struct {
	Connections   []Connection `json:"connections"` // the most recently used is last
	PolicyDenials []Connection `json:"policyDenials"`
	Records       []Record     `json:"records"` // newest first
	// ConnectionsCut and RecordsCut are the times up to which the lists may be incomplete because of their limits.
	ConnectionsCut time.Time `json:"connectionsCut,omitzero"`
	RecordsCut     time.Time `json:"recordsCut,omitzero"`
	Chart          []Bucket  `json:"chart"`
	Lost           uint64    `json:"lost"` // number of records that the agents have dropped
}

// View returns the traffic that q selects.
func (t *Table) View(q Query) View {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := View{Chart: t.chart(q.Now), Lost: t.lost}
	rows := t.rows(q)
	v.Connections, v.ConnectionsCut = connections(rows, func(e *entry) bool { return mayBeSince(e.Record, q.Since) && q.Matches(e.Record) })
	if q.Policy != "" {
		v.PolicyDenials, _ = connections(rows, func(e *entry) bool {
			isByPolicy := e.Decision != nil && (e.Policy == q.Policy || slices.Contains(e.IsolatedBy, q.Policy))
			return isByPolicy && e.Verdict == flow.Denied && mayBeSince(e.Record, q.Since)
		})
		v.PolicyDenials = slices.DeleteFunc(v.PolicyDenials, func(c Connection) bool { return c.Denial == nil })
	}
	v.Records, v.RecordsCut = t.newestRecords(q)
	v.ConnectionsCut = latestSince(q.Since, v.ConnectionsCut, t.allowed.entriesCut, t.denied.entriesCut)
	v.RecordsCut = latestSince(q.Since, v.RecordsCut, t.allowed.recordsCut, t.denied.recordsCut)
	return v
}

// latestSince returns the latest time, or zero if all are before since.
func latestSince(since time.Time, times ...time.Time) time.Time {
	if latest := slices.MaxFunc(times, time.Time.Compare); !latest.Before(since) {
		return latest
	}
	return time.Time{}
}

// mayBeSince reports whether the last connection that r represents may not be older than since.
func mayBeSince(r *flow.Record, since time.Time) bool {
	if r.Summary != nil {
		since = since.Add(-history.RefreshInterval)
	}
	return !r.Time.Before(since)
}

// rows groups the entries in the scope. It omits a history entry if the agents' records have the same connection and
// outcome, because they are more precise.
func (t *Table) rows(q Query) (rows []row) {
	entriesByRow, isLive := map[rowKey][]*entry{}, map[storedKind]bool{}
	for _, e := range slices.Concat(t.allowed.entries, t.denied.entries, q.History.entries) {
		if !mayBeSince(e.Record, q.LayoutSince) || !q.InScope(e.Record) || e.Summary != nil && isLive[e.storedKind] {
			continue
		}
		if e.Summary == nil && !q.History.IsEmpty() {
			isLive[e.storedKind] = true
		}
		entriesByRow[e.row] = append(entriesByRow[e.row], e)
	}
	for key, entries := range entriesByRow {
		rows = append(rows, row{key: key, entries: entries, outdated: outdatedEntries(entries, q.Pods)})
	}
	return rows
}

// newestRecords returns the newest matching records, and the time of the next older one.
func (t *Table) newestRecords(q Query) (newest []Record, cut time.Time) {
	all := slices.Concat(t.allowed.records, t.denied.records)
	flow.CopyServices(len(all), func(i int) *flow.Record { return all[i] })
	for _, e := range q.History.entries {
		all = append(all, e.Record)
	}
	all = slices.DeleteFunc(all, func(r *flow.Record) bool {
		isRedundant := r.FromNotice && r.Summary == nil && q.IsAnswering(r.Node)
		return isRedundant || !mayBeSince(r, q.Since) || r.Lost == 0 && !(q.InScope(r) && q.Matches(r))
	})
	slices.SortFunc(all, func(a, b *flow.Record) int {
		return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(a.Direction, b.Direction))
	})
	if len(all) > maxListedRecords {
		all, cut = all[:maxListedRecords], all[maxListedRecords].Time
	}
	newest = []Record{}
	for _, r := range all {
		newest = append(newest, Describe(r))
	}
	return newest, cut
}

// Newest returns a copy of the newest record in t or h that matches, if there is one.
func (t *Table) Newest(h History, matches flow.Matcher) (newest flow.Record, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range slices.Concat(t.allowed.entries, t.denied.entries, h.entries) {
		if e.Time.After(newest.Time) && matches(e.Record) {
			newest, found = *e.Record, true
		}
	}
	return newest, found
}

// IsAbout reports whether q is the question of r.
func (q Question) IsAbout(r *flow.Record) bool { return r.Verdict == q.Verdict && questionOf(r) == q }
