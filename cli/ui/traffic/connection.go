package traffic

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

const (
	// maxConnections limits a View's denied connections, its other matching ones, and those that do not match. Beyond
	// it, as many again are kept if they are the newest between their two boxes.
	maxConnections = 2500
	// Each external group of the map has at most so many boxes for IPs and for domains, and one box for all others.
	maxAddressBoxes, maxDomainBoxes = 10, 30
)

// Connection is the traffic between two workloads or hosts, on one port and in one IP family.
type Connection struct {
	// ID has the client and the server as keys of boxes, and the port, separated by tabs.
	ID string `json:"id"`
	// From and To are the keys of boxes, as GROUP|NAME. A group is a namespace unless it has a space, and a name in a
	// namespace is KIND/NAME. They differ from those in ID if the map groups the IP with others.
	From      string    `json:"from"`
	To        string    `json:"to"`
	FirstSeen time.Time `json:"firstSeen"`
	// Record has the current verdict. It is a denial if one of the pods is still denied.
	Record Record `json:"record"`
	// IsShown is false for a connection that is only there to keep the map's layout.
	IsShown bool `json:"isShown"`
	// Denial is the newest matching denial, with the count of all. It is an earlier one if Record is allowed.
	Denial *Record `json:"denial,omitempty"`
	// Audit is the current matching record whose verdict the policies in audit mode would change.
	Audit *Record `json:"audit,omitempty"`
}

// storedKind holds the fields in which the agents' records agree with their entry in a traffic history.
type storedKind struct {
	row            rowKey
	direction      flow.Direction
	verdict, audit flow.Verdict
}

func storedKindOf(r *flow.Record, row rowKey) storedKind {
	row.isIPv6 = false
	if r.Summary == nil && workloadOf(r.Source) != "" {
		row.client.name = history.WorkloadName(r.Source.Pod, r.Source.Workload)
	}
	if r.Summary == nil && workloadOf(r.Destination) != "" {
		row.server.name = history.WorkloadName(r.Destination.Pod, r.Destination.Workload)
	}
	return storedKind{row: row, direction: r.Direction, verdict: r.Verdict, audit: auditVerdict(r)}
}

// row holds the entries of one Connection.
type row struct {
	key      rowKey
	entries  []*entry
	outdated map[*entry]bool
}

// summary holds the entries that describe a row under a filter.
type summary struct {
	key                    rowKey
	first                  time.Time
	current, denial, audit *entry
	denials                uint64
	service                string // only the copy of a denial on the client's node may have it
	isShown                bool
}

func (r row) summarize(matches func(*entry) bool) summary {
	s := summary{key: r.key, first: r.entries[0].first}
	var ownDenials, copiedDenials uint64
	var anyCurrent *entry
	for _, e := range r.entries {
		if e.first.Before(s.first) {
			s.first = e.first
		}
		anyCurrent = r.moreRelevant(anyCurrent, e)
		if !matches(e) {
			continue
		}
		if e.Verdict == flow.Denied && e.FromNotice {
			s.denial, copiedDenials = r.moreRelevant(s.denial, e), copiedDenials+e.count
		} else if e.Verdict == flow.Denied {
			s.denial, ownDenials = r.moreRelevant(s.denial, e), ownDenials+e.count
		}
		if e.Verdict == flow.Denied {
			s.service = max(s.service, e.ServiceName)
		}
		if !r.outdated[e] {
			s.current = r.moreRelevant(s.current, e)
		}
		if !r.outdated[e] && e.Audit != nil {
			s.audit = r.moreRelevant(s.audit, e)
		}
	}
	s.isShown, s.denials = s.current != nil, max(ownDenials, copiedDenials)
	s.current = cmp.Or(s.current, anyCurrent)
	return s
}

// moreRelevant returns the entry that better describes the row. a may be nil.
func (r row) moreRelevant(a, b *entry) *entry {
	rank := func(e *entry) int {
		switch {
		case r.outdated[e]:
			return 0
		case e.Verdict == flow.Denied:
			return 4
		case e.Audit != nil:
			return 3
		case isPreliminary(e.Record):
			return 1
		}
		return 2
	}
	if a == nil || cmp.Or(cmp.Compare(rank(b), rank(a)), b.Time.Compare(a.Time)) > 0 {
		return b
	}
	return a
}

// connections returns the rows as connections. Those up to the time cut may be missing.
func connections(rows []row, matches func(*entry) bool) (all []Connection, cut time.Time) {
	summaries := make([]summary, len(rows))
	for i, r := range rows {
		summaries[i] = r.summarize(matches)
	}
	boxes := externalBoxes(summaries)
	slices.SortFunc(summaries, func(a, b summary) int {
		return cmp.Or(b.current.Time.Compare(a.current.Time), a.first.Compare(b.first))
	})
	type list struct{ hasDenial, isShown bool }
	type line struct {
		list
		key rowKey
	}
	lengths, isListed := map[list]int{}, map[line]bool{}
	all = []Connection{}
	for _, s := range summaries {
		l, onMap := list{hasDenial: s.denial != nil || s.audit != nil, isShown: s.isShown}, s.key
		onMap.client, onMap.server = cmp.Or(boxes[s.key.client], s.key.client), cmp.Or(boxes[s.key.server], s.key.server)
		port, pair := line{l, onMap}, line{l, rowKey{client: onMap.client, server: onMap.server}}
		hasRoom := lengths[l] < maxConnections || lengths[l] < 2*maxConnections && !isListed[pair]
		switch {
		case isListed[port] && !l.hasDenial: // another IP of the box for all others
		case hasRoom:
			lengths[l]++
			isListed[port], isListed[pair] = true, true
			all = append(all, s.connection(onMap))
		case cut.IsZero() && (l.hasDenial || l.isShown):
			cut = s.current.Time
		}
	}
	slices.Reverse(all)
	return all, cut
}

func (s summary) connection(onMap rowKey) Connection {
	c := Connection{
		ID: s.key.client.String() + "\t" + s.key.server.String() + "\t" + s.key.portName(), From: onMap.client.String(), To: onMap.server.String(),
		FirstSeen: s.first, Record: Describe(s.current.Record), IsShown: s.isShown,
	}
	if s.denial != nil {
		c.Denial = new(Describe(s.denial.Record))
		c.Denial.Count, c.Denial.Service = s.denials, s.service
	}
	if s.audit != nil {
		c.Audit = new(Describe(s.audit.Record))
	}
	return c
}

// externalBoxes returns the box on the map for each external IP and domain. The oldest ones keep their own, so that the
// map does not move. It reorders summaries.
func externalBoxes(summaries []summary) map[box]box {
	slices.SortFunc(summaries, func(a, b summary) int {
		return cmp.Or(a.first.Compare(b.first), cmp.Compare(a.key.client.name, b.key.client.name), cmp.Compare(a.key.server.name, b.key.server.name))
	})
	boxes, counts := map[box]box{}, map[box]int{}
	for _, s := range summaries {
		for _, b := range []box{s.key.client, s.key.server} {
			if _, isPlaced := boxes[b]; isPlaced || b.group != externalClients && b.group != externalServers {
				continue
			}
			kind, limit := box{group: b.group, isDomain: b.isDomain}, maxAddressBoxes
			if b.isDomain {
				limit = maxDomainBoxes
			}
			boxes[b] = b
			if counts[kind]++; counts[kind] > limit {
				boxes[b] = box{group: b.group, name: "other addresses"}
			}
		}
	}
	return boxes
}
