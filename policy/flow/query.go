package flow

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Query asks a node for records.
type Query struct {
	Since  time.Time `json:"since,omitzero"`
	Last   int       `json:"last,omitempty"`   // the newest so many; 0: all, and with Follow none
	Follow bool      `json:"follow,omitempty"` // goes on with those that come
	Filter
}

// Newest returns what Last asks for of records that are in the order of their times. Those that say what is missing match every
// filter, and so take no place of the others: as many of them again are kept.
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

// Filter chooses records: those that match each of its fields that is not empty. Texts may have a * for any text.
type Filter struct {
	Verdict   Verdict  `json:"verdict,omitempty"`
	Audit     bool     `json:"audit,omitempty"`     // of which policies in audit mode would decide otherwise
	Not       bool     `json:"not,omitempty"`       // those that the fields below do not match, instead
	Namespace string   `json:"namespace,omitempty"` // of either end
	Pod       string   `json:"pod,omitempty"`       // of either end: a name, or namespace/name
	From      []string `json:"from,omitempty"`      // selectors, one of which selects the source
	To        []string `json:"to,omitempty"`
	Port      uint16   `json:"port,omitempty"` // the destination's, or the Service's
	Protocol  string   `json:"protocol,omitempty"`
	Policy    string   `json:"policy,omitempty"`   // which decided, isolates, or would: a name, or namespace/name
	Workload  string   `json:"workload,omitempty"` // of either end: a name, or kind/name
}

// Matcher reports whether a record is asked for.
type Matcher func(*Record) bool

// Matcher makes the matcher of a query, or says what of it cannot be understood.
func (q Query) Matcher() (Matcher, error) {
	if q.Last < 0 {
		return nil, fmt.Errorf("invalid number of records %d: use 0 or more", q.Last)
	}
	all, err := q.Filter.matchers()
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
			return r.Verdict == "" || q.Verdict == "" || r.Verdict == q.Verdict // nobody knows more of them
		case q.Verdict != "" && r.Verdict != q.Verdict, q.Audit && r.Audit == nil:
			return false
		}
		return slices.ContainsFunc(all, func(m Matcher) bool { return !m(r) }) == q.Not
	}, nil
}

func (f Filter) matchers() (all []Matcher, err error) {
	protocol, known := protocolOf(f.Protocol)
	if !known {
		return nil, fmt.Errorf("protocol %s: use TCP, UDP, SCTP, ICMP, ICMPv6 or a number up to 255", f.Protocol)
	}
	add := func(asked bool, m Matcher) {
		if asked {
			all = append(all, m)
		}
	}
	either := func(pattern string, text func(Party) string) Matcher {
		matches := nameGlob(pattern)
		return func(r *Record) bool { return matches(text(r.Source)) || matches(text(r.Destination)) }
	}
	add(protocol != "", func(r *Record) bool { return r.Protocol == protocol })
	add(f.Port != 0, func(r *Record) bool { return r.Destination.Port == f.Port || r.Service.Port() == f.Port })
	add(f.Namespace != "", either(f.Namespace, Party.namespace))
	add(f.Pod != "", either(f.Pod, Party.pod))
	add(f.Workload != "", either(f.Workload, Party.workload))
	add(f.Policy != "", f.policy())
	from, err := selectors(f.From)
	if err != nil {
		return nil, err
	}
	to, err := selectors(f.To)
	if err != nil {
		return nil, err
	}
	add(len(from) > 0, func(r *Record) bool { return r.Source.selected(from) })
	add(len(to) > 0, func(r *Record) bool {
		asked := Party{Address: r.Service.Addr()}
		return r.Destination.selected(to) || asked.Address.IsValid() && asked.selected(to)
	})
	return all, nil
}

// protocolOf returns the name that records have for a protocol's name or number; "" is none.
func protocolOf(text string) (name string, ok bool) {
	for n := range 256 {
		name = Connection{Protocol: uint8(n)}.Name()
		if strings.EqualFold(text, name) || text == strconv.Itoa(n) {
			return name, true
		}
	}
	return "", text == ""
}

func (f Filter) policy() Matcher {
	matches := nameGlob(f.Policy)
	names := func(w *Why) bool { return matches(w.Policy) || slices.ContainsFunc(w.IsolatedBy, matches) }
	return func(r *Record) bool { return r.Why != nil && names(r.Why) || r.Audit != nil && names(&r.Audit.Why) }
}

// nameGlob matches names with something before a slash. A pattern without one matches what is behind it.
func nameGlob(pattern string) func(string) bool {
	matches := Glob(pattern)
	if strings.Contains(pattern, "/") {
		return matches
	}
	return func(s string) bool { return s != "" && matches(s[strings.LastIndexByte(s, '/')+1:]) }
}

func (p Party) namespace() string {
	if p.Who == nil {
		return ""
	}
	return p.Namespace
}

func (p Party) pod() string {
	if p.Who == nil || p.Pod == "" {
		return ""
	}
	return p.Namespace + "/" + p.Pod
}

func (p Party) workload() string {
	if p.Who == nil {
		return ""
	}
	return p.Workload
}

func (p Party) selected(by []Selector) bool {
	return slices.ContainsFunc(by, func(s Selector) bool { return s(p) })
}

func selectors(texts []string) ([]Selector, error) {
	var out []Selector
	for _, text := range texts {
		s, err := ParseSelector(text)
		if err != nil {
			return nil, fmt.Errorf("select %s: %w", text, err)
		}
		out = append(out, s)
	}
	return out, nil
}
