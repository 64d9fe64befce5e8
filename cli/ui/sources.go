package ui

import (
	"time"

	"github.com/kithnet/kith/cli/ui/traffic"
)

// Sources is the state of the API server and of the agents' flow streams.
type Sources struct {
	APIServerOutage *Outage  `json:"apiServerOutage,omitempty"`
	SilentNodes     []Outage `json:"silentNodes,omitempty"`
	// IsLoading is true while the nodes are unknown, or the records of PendingNodes have not all arrived.
	IsLoading    bool     `json:"isLoading,omitempty"`
	PendingNodes []string `json:"pendingNodes,omitempty"`
	// CompleteSince is the time from which the records of all responding nodes are complete. Their denials are complete
	// from DenialsSince on.
	CompleteSince time.Time `json:"completeSince,omitzero"`
	DenialsSince  time.Time `json:"denialsSince,omitzero"`
	// Limitations are the reasons why allowed connections are missing regardless of the time.
	Limitations []string `json:"limitations,omitempty"`
}

// Outage is an ongoing failure of the API server or of one node.
type Outage struct {
	Node  string    `json:"node,omitempty"`
	Since time.Time `json:"since"`
	Cause string    `json:"cause"`
}

// History is a traffic history, with the period that it covers.
type History struct {
	// UnavailableReason explains why there is no history. If it is set, the other fields are empty.
	UnavailableReason string    `json:"unavailable,omitempty"`
	Since             time.Time `json:"since,omitzero"`
	Until             time.Time `json:"until,omitzero"` // equals Since if no period is known to be complete yet
	// PrecisionSeconds is how much later than its time an entry's last connection may have been.
	PrecisionSeconds int             `json:"precisionSeconds,omitempty"`
	Gaps             []HistoryGap    `json:"gaps,omitempty"`
	Entries          traffic.History `json:"-"`
}

// HistoryGap is a period in which connections may have gone unrecorded.
type HistoryGap struct {
	From      time.Time `json:"from,omitzero"`  // zero if the gap has no known start
	Until     time.Time `json:"until,omitzero"` // zero if the gap is ongoing
	Namespace string    `json:"namespace,omitempty"`
	Node      string    `json:"node,omitempty"` // empty if several nodes are affected
	Cause     string    `json:"cause"`          // human-readable
}
