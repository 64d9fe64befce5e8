package ui

import (
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// History is a namespace's traffic history, with the period that it covers.
type History struct {
	// UnavailableReason explains why there is no history. If it is set, the other fields are empty.
	UnavailableReason string    `json:"unavailable,omitempty"`
	Since             time.Time `json:"since,omitzero"`
	Until             time.Time `json:"until,omitzero"` // equals Since if no period is known to be complete yet
	// PrecisionSeconds is how much later than HistoryEntry.Time an entry's last connection may have been.
	PrecisionSeconds int            `json:"precisionSeconds,omitempty"`
	Gaps             []HistoryGap   `json:"gaps,omitempty"`
	Entries          []HistoryEntry `json:"entries"` // oldest first
}

// HistoryGap is a period in which connections may have gone unrecorded.
type HistoryGap struct {
	From  time.Time `json:"from,omitzero"`  // zero if the gap has no known start
	Until time.Time `json:"until,omitzero"` // zero if the gap is ongoing
	Node  string    `json:"node,omitempty"` // empty if several nodes are affected
	Cause string    `json:"cause"`          // human-readable
}

// HistoryEntry is a distinct connection, evaluated in one direction. Fields that a flow.Record also has share its JSON
// names, so that the page can show both alike.
type HistoryEntry struct {
	FirstSeen   time.Time      `json:"firstSeen"`
	Time        time.Time      `json:"time"` // when it was last recorded
	End         flow.Direction `json:"end"`
	Verdict     flow.Verdict   `json:"verdict"`
	Protocol    string         `json:"protocol"`
	Source      HistoryPeer    `json:"source"`
	Destination HistoryPeer    `json:"destination"`
	ServiceName string         `json:"serviceName,omitempty"`
	Reason      string         `json:"reason,omitempty"`
	Audit       *flow.Audit    `json:"audit,omitempty"`
	Scan        bool           `json:"scan,omitempty"` // represents attempts on many ports or peers
	// Superseded is true if another entry has the connection's current verdict in this direction.
	Superseded bool `json:"superseded,omitempty"`
}

// HistoryPeer is the client or server of a HistoryEntry.
type HistoryPeer struct {
	Namespace string `json:"namespace,omitempty"`
	Workload  string `json:"workload,omitempty"` // kind/name
	Node      string `json:"node,omitempty"`
	Domain    string `json:"domain,omitempty"`
	APIServer bool   `json:"apiServer,omitempty"`
	// Unidentified is true for a peer that may be inside the cluster, but is not a known workload or node.
	Unidentified bool `json:"unidentified,omitempty"`
	// Summary names an external or unidentified peer: by its IP, or as a group of addresses.
	Summary string `json:"summary,omitempty"`
	Port    uint16 `json:"port,omitempty"`
	// Target is the peer as an argument of `kith why`, or empty if there is none.
	Target string `json:"target,omitempty"`
}
