package ui

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// explain traces a connection. If that is impossible, as for the pod of a finished Job, it returns the recorded verdict.
func (s *Server) explain(r *http.Request) (any, error) {
	parameters := r.URL.Query()
	q := traffic.Question{From: parameters.Get("from"), To: parameters.Get("to"), Verdict: flow.Verdict(parameters.Get("verdict"))}
	var stored traffic.History
	if h := s.readHistory(r.Context(), parameters.Get("namespace")).value; h != nil {
		stored = h.Entries
	}
	record, isRecorded := s.table.Newest(stored, q.IsAbout)
	trace, err := Trace{}, errors.New("the history does not identify one client, server and port")
	if !isRecorded || traffic.IsTraceable(&record) {
		trace, err = s.cluster.Trace(r.Context(), q.From, q.To)
	}
	if !isRecorded || err == nil && trace.NoPathReason == "" {
		return trace, err
	}
	reason := trace.NoPathReason
	if err != nil {
		reason = err.Error()
	}
	trace = recordedTrace(&record)
	trace.Notes = []string{"This is the recorded verdict. The connection cannot be traced now: " + reason}
	isUnidentified := record.Summary != nil && (record.Summary.Scan || record.Source.Summary.Unidentified || record.Destination.Summary.Unidentified)
	if record.Verdict == flow.Denied && !isUnidentified {
		if trace.SuggestedPolicies, err = s.cluster.Repair(r.Context(), record); err != nil {
			trace.Notes = append(trace.Notes, fmt.Sprintf("nothing to suggest: %v", err))
		}
	}
	return trace, nil
}

func recordedTrace(r *flow.Record) Trace {
	shown := traffic.Describe(r)
	hop := Hop{Kind: why.HopIngress, Line: Line{Verdict: why.Passes, Text: strings.TrimPrefix(r.Node+": "+r.DecisionText(), ": ")}}
	if r.Direction == flow.Egress {
		hop.Kind = why.HopEgress
	}
	if r.Verdict == flow.Denied {
		hop.Verdict = why.Blocked
	}
	summary := fmt.Sprintf("was %s at %s on %s", r.Verdict, r.Direction, r.Time.Local().Format(time.Stamp))
	return Trace{From: shown.Question.From, To: shown.Question.To, Verdict: hop.Verdict, Summary: summary, Hops: []Hop{hop}}
}
