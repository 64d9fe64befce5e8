package agentapi

import "strings"

// Code identifies a kind of problem. Codes are stable and CamelCase: they are also Event reasons, metric labels and
// sections of docs/reference/problem-codes.md. Each is a constant in a file problem_*.go of this package.
type Code string

// Severity is how much a problem affects workloads.
type Severity string

const (
	// SeverityError means that pods cannot start or cannot reach a Ready node, or that protection that was asked for is
	// lastingly absent. It makes kith status exit 1.
	SeverityError Severity = "error"
	// SeverityUnknown means that there is no evidence yet that pods can start or reach a node, as just after an agent
	// has started. It makes kith status exit 1.
	SeverityUnknown Severity = "unknown"
	// SeverityWarning is every other problem.
	SeverityWarning Severity = "warning"
)

// Cause distinguishes the cases of a [Code] or of a [Check], so that no client has to read a text. Causes are stable.
// The usual case of a code has none.
type Cause string

// The causes. docs/reference/problem-codes.md lists those that change the severity of a code.
const (
	CauseTrafficLost    Cause = "TrafficLost"    // traffic that the cluster needs is dropped
	CauseFailsOpen      Cause = "FailsOpen"      // a protection that was asked for may not apply
	CauseLimitedEffect  Cause = "LimitedEffect"  // the fault affects only something optional or idle
	CauseUnconfirmed    Cause = "Unconfirmed"    // it is too early to tell
	CauseCheckFailed    Cause = "CheckFailed"    // the state could not be read
	CauseRollout        Cause = "Rollout"        // a node does not have a new setting yet
	CauseRepaired       Cause = "Repaired"       // the fault has ended
	CauseKeyNotAccepted Cause = "KeyNotAccepted" // an agent uses a signing key that the other nodes refuse
	CauseDroppedByGuard Cause = "DroppedByGuard" // Kith drops a flow for how it arrives, whatever the policies say
	CauseUntracked      Cause = "Untracked"      // a flow is exempt from conntrack, so no NAT rule translates it
)

// Problem is something that an agent observed and that needs an operator's attention. Agents that observe the same
// cluster-wide problem report equal values, so that a client can print it once.
type Problem struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	Cause    Cause    `json:"cause,omitempty"`
	// Object is a lower-case kind and a name: "node n2", "pod shop/web-0", "file /etc/cni/net.d/05-other.conflist".
	// It is empty if the problem concerns the reporting node, or if Detail names the object.
	Object string `json:"object,omitempty"`
	// Subject is what Detail is about, if Object does not say it: a local pod, written like Object, or the new key of
	// CodeSigningKeyChanged.
	Subject string `json:"subject,omitempty"`
	// Detail is what was observed, as a clause without a final period.
	Detail string `json:"detail"`
	// Effect and Remedy are complete sentences: the consequence for workloads, and what the operator should do.
	Effect string `json:"effect,omitempty"`
	Remedy string `json:"remedy,omitempty"`
}

// NodeName returns the name of the node in Object. It returns "" and false if Object is not a node.
func (p Problem) NodeName() (string, bool) {
	if name, isNode := strings.CutPrefix(p.Object, "node "); isNode {
		return name, true
	}
	return "", false
}

// String returns the problem as it appears in Report.Problems: "object: detail. Effect. Remedy."
func (p Problem) String() string {
	text := p.Detail
	if p.Object != "" {
		text = p.Object + ": " + text
	}
	for _, sentence := range []string{p.Effect, p.Remedy} {
		if sentence != "" {
			text = strings.TrimSuffix(text, ".") + ". " + sentence
		}
	}
	return text
}
