// Package peermessage lists the kinds of message that agents send to each other through the tunnel. A message is the
// prefix of its kind, followed by a body.
//
// Invariants:
//   - A released prefix never changes, because agents of different versions exchange messages during a rollout.
//   - No prefix is the start of another prefix or of valid JSON. An agent takes a message of an unknown kind for a
//     malformed denial notice, and discards it.
//
// Out of scope: the formats of the bodies, and delivery (identity/announce).
package peermessage

import "bytes"

// Kind is a kind of message. Its value is the prefix.
type Kind string

const (
	// DenialNotice is JSON that tells a pod's node about a denied connection. It is the only kind without a prefix.
	DenialNotice Kind = ""
	// EnforcementReport tells the writer of conditions what a node enforces.
	EnforcementReport Kind = "cluster-policies "
	// HistoryReport tells a possible coordinator how much of the traffic history a node has stored.
	HistoryReport Kind = "history-report-1 "
	// HistoryReload names a namespace whose TrafficHistory was replaced.
	HistoryReload Kind = "history-reload-1 "
	// ProbeSocket tells all nodes the source of a probe or DNS lookup of `kith why`.
	ProbeSocket Kind = "probe-socket-1 "
	// AddressProof returns the token that the receiver sent to one of the sender's IPs.
	AddressProof Kind = "address-proof-1 "
	// EgressQuery asks an egress gateway for EgressFailures. It has no body.
	EgressQuery Kind = "egress-query-1 "
	// EgressFailures has the current value of the sender's annotation kith.network/egress-failures.
	EgressFailures Kind = "egress-failures-1 "
	// ResetNotice asks a node to reset the ends of some connections of the sender's pods.
	ResetNotice Kind = "reset-notice-1 "
	// ResetReceipt repeats the parts of a ResetNotice that its receiver has taken over.
	ResetReceipt Kind = "reset-receipt-1 "
)

// Encode returns the message with the given body.
func (k Kind) Encode(body []byte) []byte { return append([]byte(k), body...) }

// Decode returns the kind and the body of a message.
func Decode(message []byte) (Kind, []byte) {
	for _, kind := range []Kind{EnforcementReport, HistoryReport, HistoryReload, ProbeSocket, AddressProof, EgressQuery, EgressFailures, ResetNotice, ResetReceipt} {
		if body, ok := bytes.CutPrefix(message, []byte(kind)); ok {
			return kind, body
		}
	}
	return DenialNotice, message
}
