package flow

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Subscription selects the records that an output in the agent receives.
type Subscription struct {
	Verdict  Verdict // of the policies' records; empty means any
	Firewall bool    // also all records of the node firewall
}

// Query is a request for a node's flow records.
type Query struct {
	Since  time.Time `json:"since,omitzero"`
	Last   int       `json:"last,omitempty"`   // return only the newest Last records; 0 means all, or none with Follow
	Follow bool      `json:"follow,omitempty"` // keep streaming new records
	// Coverage requests a first record with the node's [Coverage], and a record of each connection that is open now,
	// regardless of its age.
	Coverage bool `json:"coverage,omitempty"`
	// Firewall requests the records of the node firewall instead of those of the policies.
	Firewall bool `json:"firewall,omitempty"`
	// Resets requests the records of the resets that the node sent, instead of any others.
	Resets bool `json:"resets,omitempty"`
	Filter
}

// Newest returns the last q.Last records of all, which must be sorted by time. Loss records (Lost > 0) match every
// filter and could crowd out real records, so they are counted separately: the result has up to q.Last of each kind.
func (q Query) Newest(all []Record) []Record {
	if q.Last == 0 {
		return all
	}
	var out []Record
	for i, records, losses := len(all)-1, 0, 0; i >= 0 && records < q.Last; i-- {
		if all[i].Lost == 0 {
			records++
		} else if losses++; losses > q.Last {
			continue
		}
		out = append(out, all[i])
	}
	slices.Reverse(out)
	return out
}

// Filter selects the records that match all of its non-empty fields. Names may contain the wildcard *.
type Filter struct {
	Verdict   Verdict  `json:"verdict,omitempty"`
	Audit     bool     `json:"audit,omitempty"`     // only flows whose verdict the audited policies would change
	Not       bool     `json:"not,omitempty"`       // invert the match of the fields below
	Namespace string   `json:"namespace,omitempty"` // namespace of the source or destination
	Pod       string   `json:"pod,omitempty"`       // source or destination pod, as name or namespace/name
	From      []string `json:"from,omitempty"`      // the source must match one of these selectors (see parseSelector)
	To        []string `json:"to,omitempty"`
	Port      uint16   `json:"port,omitempty"` // destination port or Service port
	Protocol  string   `json:"protocol,omitempty"`
	Policy    string   `json:"policy,omitempty"`   // deciding, isolating or audited policy, as name or namespace/name
	Workload  string   `json:"workload,omitempty"` // source or destination workload, as name or kind/name
}

// Matcher reports whether a record matches a query.
type Matcher func(*Record) bool

// Matcher compiles q, or returns an error if it is invalid.
func (q Query) Matcher() (Matcher, error) {
	if q.Last < 0 {
		return nil, fmt.Errorf("invalid number of records %d: use 0 or more", q.Last)
	}
	all, err := q.Filter.fieldMatchers()
	switch {
	case err != nil:
		return nil, err
	case q.Not && len(all) == 0:
		return nil, errors.New("--not requires a filter to invert: specify a namespace, pod, source, destination, port, protocol or policy")
	}
	return func(r *Record) bool {
		switch {
		case r.Time.Before(q.Since):
			return false
		case r.Lost > 0:
			// A loss record, which reports missing records, can be filtered only by time and verdict.
			return r.Verdict == "" || q.Verdict == "" || r.Verdict == q.Verdict
		case q.Verdict != "" && r.Verdict != q.Verdict, q.Audit && r.Audit == nil:
			return false
		}
		return slices.ContainsFunc(all, func(m Matcher) bool { return !m(r) }) == q.Not
	}, nil
}

func (f Filter) fieldMatchers() (all []Matcher, err error) {
	protocol, known := canonicalProtocol(f.Protocol)
	if !known {
		return nil, fmt.Errorf("protocol %s: use TCP, UDP, SCTP, ICMP, ICMPv6 or a number up to 255", f.Protocol)
	}
	add := func(enabled bool, m Matcher) {
		if enabled {
			all = append(all, m)
		}
	}
	either := func(pattern string, text func(Endpoint) string) Matcher {
		matches := qualifiedNameGlob(pattern)
		return func(r *Record) bool { return matches(text(r.Source)) || matches(text(r.Destination)) }
	}
	add(protocol != "", func(r *Record) bool { return r.Protocol == protocol })
	add(f.Port != 0, func(r *Record) bool { return r.Destination.Port == f.Port || r.Service.Port() == f.Port })
	add(f.Namespace != "", either(f.Namespace, Endpoint.PodNamespace))
	add(f.Pod != "", either(f.Pod, Endpoint.QualifiedPodName))
	add(f.Workload != "", either(f.Workload, Endpoint.workload))
	add(f.Policy != "", f.policyMatcher())
	from, err := parseSelectors(f.From)
	if err != nil {
		return nil, err
	}
	to, err := parseSelectors(f.To)
	if err != nil {
		return nil, err
	}
	add(len(from) > 0, func(r *Record) bool { return r.Source.matchesAny(from) })
	add(len(to) > 0, func(r *Record) bool {
		service := Endpoint{Address: r.Service.Addr()}
		return r.Destination.matchesAny(to) || service.Address.IsValid() && service.matchesAny(to)
	})
	return all, nil
}

// canonicalProtocol converts a protocol name or number to the name used in records. Empty text is valid and yields "".
func canonicalProtocol(text string) (name string, ok bool) {
	for n := range 256 {
		name = Connection{Protocol: uint8(n)}.ProtocolName()
		if strings.EqualFold(text, name) || text == strconv.Itoa(n) {
			return name, true
		}
	}
	return "", text == ""
}

func (f Filter) policyMatcher() Matcher {
	matches := qualifiedNameGlob(f.Policy)
	names := func(d *Decision) bool { return matches(d.Policy) || slices.ContainsFunc(d.IsolatedBy, matches) }
	return func(r *Record) bool {
		return r.Decision != nil && names(r.Decision) || r.Audit != nil && names(&r.Audit.Decision)
	}
}

// qualifiedNameGlob returns a wildcard matcher for qualified names such as namespace/name or kind/name. A pattern
// without a slash is matched against only the part after the slash.
func qualifiedNameGlob(pattern string) func(string) bool {
	matches := Glob(pattern)
	if strings.Contains(pattern, "/") {
		return matches
	}
	return func(s string) bool { return s != "" && matches(s[strings.LastIndexByte(s, '/')+1:]) }
}

// PodNamespace returns Namespace, or "" if Owner is nil.
func (e Endpoint) PodNamespace() string {
	if e.Owner == nil {
		return ""
	}
	return e.Namespace
}

// QualifiedPodName returns "namespace/name", or "" if e is not a known pod.
func (e Endpoint) QualifiedPodName() string {
	if e.Owner == nil || e.Pod == "" {
		return ""
	}
	return e.Namespace + "/" + e.Pod
}

func (e Endpoint) workload() string {
	if e.Owner == nil {
		return ""
	}
	return e.Workload
}

func (e Endpoint) matchesAny(by []selector) bool {
	return slices.ContainsFunc(by, func(s selector) bool { return s(e) })
}

func parseSelectors(texts []string) ([]selector, error) {
	var out []selector
	for _, text := range texts {
		s, err := parseSelector(text)
		if err != nil {
			return nil, fmt.Errorf("select %s: %w", text, err)
		}
		out = append(out, s)
	}
	return out, nil
}
