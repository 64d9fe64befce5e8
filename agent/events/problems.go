package events

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
)

// Summary turns a node's problems into one Event per code. The zero value is ready to use.
type Summary struct {
	notes map[problemKey]string
}

type problemKey struct {
	code   agentapi.Code
	object string
}

// OnNode returns one Event per problem code, describing the first problem with that code. While that problem lasts, the
// Event keeps its original note even if the problem's details (such as counters) change, because a Writer would treat a
// different note as a new Event.
func (s *Summary) OnNode(node string, problems []agentapi.Problem) []Event {
	counts := map[agentapi.Code]int{}
	var firsts []agentapi.Problem
	for _, p := range problems {
		if counts[p.Code]++; counts[p.Code] == 1 {
			firsts = append(firsts, p)
		}
	}
	var all []Event
	notes := map[problemKey]string{}
	for _, p := range firsts {
		key := problemKey{p.Code, p.Object}
		note, known := s.notes[key]
		if !known {
			note = p.String()
			if more := counts[p.Code] - 1; more > 0 {
				note += fmt.Sprintf(" (kith status lists %d more.)", more)
			}
		}
		notes[key] = note
		all = append(all, OnNode(node, string(p.Code), note))
	}
	s.notes = notes
	return all
}
