package why

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
)

// HopProbe is the value of Result.AtHop if the trace predicted no failure, but the real connection attempt failed.
const HopProbe HopKind = "probe"

// Probe is a real connection attempt, compared with the prediction.
type Probe struct {
	agentapi.Probe
	// Flow is the connection that was attempted, if any.
	Flow agentapi.Flow `json:"flow,omitzero"`
	// PredictedVerdict, PredictedHop and PredictedCause are the result's Verdict, AtHop and Cause without the probe.
	PredictedVerdict Verdict `json:"predicted"`
	PredictedHop     HopKind `json:"predictedAt,omitempty"`
	PredictedCause   string  `json:"predictedCause,omitempty"`
	// Differs is true if the outcome contradicts the prediction.
	Differs bool `json:"differs"`
}

// ProbeRequest returns the connection that the source's agent should attempt, or an error if no probe is possible.
func (trace Trace) ProbeRequest() (Request, error) {
	switch c := trace.path; {
	case trace.fallbackProbe != nil:
		return *trace.fallbackProbe, nil
	case c == nil || c.from.isPlaceholder() || c.to.isPlaceholder() || c.hasAPIServerPlaceholder():
		return Request{}, errors.New("the source or destination has no known IP address")
	case c.from.node == "":
		return Request{}, errors.New("the source is outside the cluster")
	default:
		return newProbeRequest(c.from, c.egressFlow.Protocol, c.dialedAddr), nil
	}
}

func newProbeRequest(from endpoint, protocol identity.Protocol, to netip.AddrPort) Request {
	return Request{from.node, agentapi.Flow{Source: from.address, Destination: to.Addr(), Protocol: uint8(protocol), Port: to.Port()}}
}

// serviceProbe returns the request for a real connection attempt to a Service for which the trace found no path. It
// returns nil if no attempt is possible.
func (snap Snapshot) serviceProbe(q Query, from []endpoint) *Request {
	a, _, err := snap.findServiceAccess(q.To, q.Port)
	if a == nil || err != nil {
		return nil
	}
	a.port.Number = cmp.Or(a.port.Number, q.Port.Number)
	for _, f := range from {
		if to := snap.frontendAddr(*a, f.address); f.node != "" && to.IsValid() && to.Addr().Is4() == f.address.Is4() {
			return new(newProbeRequest(f, cmp.Or(a.port.Protocol, q.Port.Protocol, identity.TCP), to))
		}
	}
	return nil
}

// CompleteWithProbe returns r with the outcome of the real connection attempt (see ProbeRequest) added. A conclusive
// outcome replaces the predicted verdict. The result covers only the IP family of trace.
func (trace Trace) CompleteWithProbe(r Result, outcome agentapi.Probe) Result {
	r = r.withoutOtherFamily()
	r.Hops = slices.Clone(r.Hops)
	for i, hop := range r.Hops {
		r.Hops[i].Summary = cmp.Or(hop.summaryAfterProbe, hop.Summary)
	}
	request, _ := trace.ProbeRequest()
	p := &Probe{Probe: outcome, Flow: request.Flow, PredictedVerdict: r.Verdict, PredictedHop: r.AtHop, PredictedCause: r.Cause}
	r.Probe = p
	unresolved := slices.ContainsFunc(r.Hops, func(hop Hop) bool { return hop.Kernel != nil && !hop.Kernel.Passes }) && trace.path.allowedOnlyByDomain()
	switch {
	case p.Outcome == agentapi.ProbeConnected && slices.ContainsFunc(r.Hops, Hop.redirectsToProxy):
		p.Outcome = agentapi.ProbeInconclusive
		p.Detail += ", but from a proxy, which accepts a connection before it reaches the server"
	case p.Outcome == agentapi.ProbeConnected && r.Verdict == Blocked && len(trace.alternatives) > 0 && trace.path.dnatNode != "":
		p.Outcome = agentapi.ProbeInconclusive
		p.Detail += ", but possibly from another endpoint of the Service"
	case p.Outcome == agentapi.ProbeConnected:
		p.Differs = r.Verdict == Blocked
		r.Verdict = Passes
		r.AtHop = ""
		r.Cause = ""
	case p.Outcome != agentapi.ProbeFailed || r.Verdict == Blocked:
	case unresolved:
		p.Outcome = agentapi.ProbeInconclusive
		p.Detail += ", but the policy requires a DNS lookup first, which only the pod itself can make"
	default:
		p.Differs = r.Verdict == Passes
		r.Verdict = Blocked
		r.AtHop = HopProbe
		r.Cause = "a real connection failed: " + p.Detail
	}
	r.OtherPathPasses = r.OtherPathPasses && r.Verdict == Blocked
	return trace.withFamilyResult(r)
}

func (hop Hop) redirectsToProxy() bool {
	return slices.ContainsFunc(hop.Checks, func(c agentapi.Check) bool { return c.Proxy })
}
