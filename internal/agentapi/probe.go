package agentapi

import "time"

// ProbePath accepts a POST that makes the agent attempt the connection described by the Flow in the URL query. The
// response is a Probe.
const ProbePath = "/v1/probe"

// ProbeTimeout limits one connection attempt. It allows for two retransmissions of a TCP SYN.
const ProbeTimeout = 4 * time.Second

// Probe is the result of a real connection attempt.
type Probe struct {
	Outcome ProbeOutcome `json:"outcome"`
	Detail  string       `json:"detail"`
}

// ProbeOutcome classifies a Probe.
type ProbeOutcome string

// The outcomes of a probe. It is inconclusive if it could not be sent, if a UDP datagram got no response, or if a proxy
// responded instead of the destination.
const (
	ProbeConnected    ProbeOutcome = "connected"
	ProbeFailed       ProbeOutcome = "failed"
	ProbeInconclusive ProbeOutcome = "inconclusive"
)
