package egress

import "time"

// Health is the state of a gateway, as seen from another node.
type Health uint8

// The states of a gateway.
const (
	Unknown Health = iota // it has neither responded nor timed out yet
	Up
	// AgentDown means that the kernel responds, but the agent has not for a long time. The gateway then forwards for
	// the pods that it knows, and drops the traffic of new ones.
	AgentDown
	Down
)

// PingInterval is the time between two calls of Liveness.Observe. Liveness counts pings instead of measuring time, so
// that a stalled agent does not blame its gateways.
const PingInterval = time.Second

const (
	lostPingsUntilDown = 4
	// lostPingsUntilFirstVerdict is the number of lost pings after which a gateway that has never replied is Down. It
	// leaves time for the first tunnel probe, because the gateway may filter pings.
	lostPingsUntilFirstVerdict = 7
	// lostPingsUntilFiltered is the number of lost pings after which a gateway that still answers tunnel probes is
	// assumed to filter pings, and is Up again. By then, the probes would have detected a real outage.
	lostPingsUntilFiltered = 15
	// agentTimeout is how long tunnel probes may go unanswered before a gateway is AgentDown. It exceeds the time that
	// an agent needs to restart, because switching gateways resets connections.
	agentTimeout = time.Minute
)

// Observation is the result of one ping, which a gateway's kernel answers, and the state of the tunnel probes, which
// its agent answers.
type Observation struct {
	PingAnswered        bool
	ProbesAnswered      bool
	ProbesUnansweredFor time.Duration // how long the probes have gone unanswered
}

// Liveness derives a gateway's Health from observations. The zero value is ready to use.
type Liveness struct {
	Health         Health
	lost, answered int // consecutive pings
	everAnswered   bool
}

// Observe updates Health.
func (l *Liveness) Observe(o Observation) {
	if o.PingAnswered {
		l.lost, l.everAnswered = 0, true
		if l.answered++; l.answered > 1 || l.Health != Down {
			l.Health = Up
		}
		if l.Health == Up && o.ProbesUnansweredFor > agentTimeout {
			l.Health = AgentDown
		}
		return
	}
	l.lost, l.answered = l.lost+1, 0
	switch {
	case o.ProbesAnswered && (!l.everAnswered || l.lost >= lostPingsUntilFiltered):
		l.Health = Up
	case l.lost >= lostPingsUntilFirstVerdict, l.lost >= lostPingsUntilDown && (l.everAnswered || o.ProbesUnansweredFor > 0):
		l.Health = Down
	}
}
