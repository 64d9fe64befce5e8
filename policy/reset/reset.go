// Package reset decides which TCP connections a node resets, so that no application waits on a connection that Kith has
// ended. docs/design/resets.md has the protocol.
//
// The inputs are conntrack entries and the node's view of the cluster. The outputs are a Verdict for each connection,
// the Ends that must be reset, and the notices that ask another node to reset an end.
//
// Invariants:
//   - A connection is Denied only if this node's enforced policies deny it, and both its identities are known.
//   - An end that has received all data and a FIN is not reset, because a reset may discard data that it has not read.
//
// Out of scope: when to reset (package controller), and sending segments (package kernel).
package reset

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conntrack"
)

// Cause is why a connection ends. Notices contain its number, so a new cause goes last.
type Cause uint8

// The causes.
const (
	PodDeleted Cause = iota
	PolicyDenied
	GatewayChanged
	CauseCount
)

// String returns the cause as it appears in metrics and logs.
func (c Cause) String() string { return [...]string{"pod-deleted", "denied", "egress-gateway"}[c] }

// Socket has the addresses of a connection as one end sees them, if no NAT lies between this node and that end.
type Socket struct{ Local, Remote netip.AddrPort }

// End is one end of a connection.
type End struct {
	Socket
	IsClient bool
}

// ProbeResponse is an end's response to a probe.
type ProbeResponse struct {
	Socket
	// IsOpen means that the end has the connection. IsNew means that a listener has taken the probe for a new
	// connection.
	IsOpen, IsNew bool
	NextSeq       uint32 // the sequence number with which the end accepts a RST
}

// ProbeOutcome is the immediate result of a probe.
type ProbeOutcome int

// The outcomes.
const (
	ProbeSent   ProbeOutcome = iota // a ProbeResponse may follow
	Aborted                         // the end was a socket of this node, which needs no probe
	Unreachable                     // the end no longer exists, or no segment may be sent to it
)

// Values of enum tcp_conntrack. The states between the first two are ESTABLISHED, FIN_WAIT, CLOSE_WAIT and LAST_ACK.
const stateSynReceived, stateTimeWait, stateClose = 2, 7, 8

// ClientEnd returns the client's end of a conntrack entry.
func ClientEnd(c conntrack.Connection) End { return End{Socket{c.Client, c.Dialed}, true} }

// ServerEnd returns the server's end of a conntrack entry.
func ServerEnd(c conntrack.Connection) End { return End{Socket: Socket{c.Server, c.TranslatedClient}} }

// WaitingEnds returns the ends of a conntrack entry that may not know that the connection is over.
//
// The entry's state does not show that, because conntrack sees a FIN or RST before a rule drops it. Only an
// acknowledgment proves that a segment has arrived. An end is skipped if it was sent a FIN, neither direction has
// unacknowledged data, and no RST was seen.
func WaitingEnds(c conntrack.Connection) []End {
	state := c.Class.State
	wasAccepted := c.Offloaded || stateSynReceived <= state && state <= stateClose
	switch {
	case c.Class.Protocol != uint8(identity.TCP) || !wasAccepted:
		return nil
	case c.Unacknowledged || state == stateClose:
	case state == stateTimeWait:
		return nil
	case c.ClientClosedFirst:
		return []End{ClientEnd(c)}
	case c.ServerClosedFirst:
		return []End{ServerEnd(c)}
	}
	return []End{ClientEnd(c), ServerEnd(c)}
}

// IsReusedBy reports whether another connection has the end's addresses. c is their conntrack entry, after that of the
// ended connection was deleted. Probes and their responses create no entry with packets in both directions. The ended
// connection's last packets may create one with swapped roles.
func (e End) IsReusedBy(c conntrack.Connection) bool {
	isWorking := c.Offloaded || c.SeenReply && stateSynReceived <= c.Class.State && c.Class.State <= stateTimeWait
	return isWorking && (e == ClientEnd(c) || e == ServerEnd(c))
}

// FlowOf returns the flow by which policies decide a TCP entry.
func FlowOf(c conntrack.Connection) policy.Flow {
	to := policy.EffectiveDestination(identity.TCP, c.Dialed, netip.AddrPortFrom(c.ServerIP, c.Server.Port()))
	return policy.Flow{Source: c.ClientIP, Destination: to.Addr(), Protocol: identity.TCP, Port: to.Port(), Hairpin: c.ClientIP == c.ServerIP}
}
