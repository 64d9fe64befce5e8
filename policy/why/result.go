package why

import (
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

// Verdict is the outcome of a connection, overall or at one hop.
type Verdict string

// The verdicts. Unclear means that the outcome could not be determined.
const (
	Passes  Verdict = "passes"
	Blocked Verdict = "stops"
	Unclear Verdict = "unclear"
)

// HopKind is the type of a hop.
type HopKind string

// The kinds of hops, in the order in which a connection traverses them.
const (
	HopDNS         HopKind = "dns"
	HopSource      HopKind = "from"
	HopFirewall    HopKind = "firewall"
	HopService     HopKind = "service"
	HopEgress      HopKind = "egress"
	HopGateway     HopKind = "gateway"
	HopTunnel      HopKind = "tunnel"
	HopIngress     HopKind = "ingress"
	HopDestination HopKind = "to"
)

// Result is a completed trace.
type Result struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Protocol and Port are as the destination sees them. They are empty if no packet is sent.
	Protocol string  `json:"protocol,omitempty"`
	Port     uint16  `json:"port,omitempty"`
	Verdict  Verdict `json:"verdict"`
	// AtHop and Cause are the hop that stops the connection or is unclear, and a one-sentence reason. They are empty if
	// it passes.
	AtHop HopKind `json:"at,omitempty"`
	Cause string  `json:"cause,omitempty"`
	// OtherPathPasses is true if the connection stops, but gets through to another pod or IP of the same destination.
	OtherPathPasses bool `json:"partial,omitempty"`
	// Families has the verdict in each IP family that was traced. Hops describes the first.
	Families []FamilyResult `json:"families,omitempty"`
	// EntryNodes has the verdict through each node that may receive an outside client, if the dialed IP is on no node.
	EntryNodes []EntryResult `json:"entryNodes,omitempty"`
	Encryption Encryption    `json:"encryption,omitempty"`
	// EgressGateway is set if an EgressGateway selects the connection.
	EgressGateway *agentapi.EgressPath `json:"egressGateway,omitempty"`
	OtherPaths    string               `json:"others,omitempty"`
	Hops          []Hop                `json:"stations"`
	// RecentFlows holds the nodes' latest flow records for the connection, as "kith flows" shows them.
	RecentFlows []flow.Record `json:"seen,omitempty"`
	// MissingPermissions lists what the user may not read, each entry with the missing permission.
	MissingPermissions []string `json:"unchecked,omitempty"`
	// Probe is the real connection attempt, if one was requested.
	Probe *Probe `json:"probe,omitempty"`
}

// IsTranslatedAsPlanned reports whether a node's NAT rules were found to lead to the traced Service or hostPort.
func (r Result) IsTranslatedAsPlanned() bool {
	return slices.ContainsFunc(r.Hops, func(hop Hop) bool { return hop.Kind == HopService && hop.hasVerifiedDNAT() })
}

// Hop is one step of a trace.
type Hop struct {
	Kind    HopKind `json:"station"`
	Node    string  `json:"node,omitempty"`
	Verdict Verdict `json:"verdict"`
	// Summary is a human-readable summary of the hop.
	Summary string   `json:"says"`
	Notes   []string `json:"notes,omitempty"`
	// Policy is the policies' decision, and Kernel is the verdict of the node's rules. Only egress and ingress hops
	// have them.
	Policy *Decision      `json:"policy,omitempty"`
	Kernel *KernelVerdict `json:"kernel,omitempty"`
	// Checks holds the findings of the node's agent. Notes includes them as text.
	Checks []agentapi.Check `json:"checks,omitempty"`

	// cause explains why the hop is Unclear. For a hop that stops the connection, it is set only if Summary does not
	// already give the reason. An Unclear hop with an empty cause does not affect the overall verdict: either the hop
	// is outside the cluster, or another hop reports the cause.
	cause string
	// diverted is true if the connection may leave the predicted path at this hop.
	diverted bool
	// summaryAfterProbe replaces Summary after a probe, if Summary recommends one.
	summaryAfterProbe string
}

// Decision is the policies' decision for one direction.
type Decision struct {
	Allowed bool   `json:"allowed"`
	Tier    string `json:"tier,omitempty"`
	// Policy and Rule identify the deciding rule, if there is one.
	Policy string `json:"policy,omitempty"`
	Rule   *int   `json:"rule,omitempty"`
	// IsolatingPolicies lists the policies that isolate the pod, if none of their rules allows the connection.
	IsolatingPolicies []string `json:"isolating,omitempty"`
	// Nearest is the rule that came closest to allowing a denied connection.
	Nearest *NearestRule `json:"nearest,omitempty"`
}

// NearestRule is a rule that nearly allowed the connection. Mismatches describes each condition of the rule that did
// not match.
type NearestRule struct {
	Policy     string   `json:"policy"`
	Rule       int      `json:"rule"`
	Name       string   `json:"name,omitempty"`
	Mismatches []string `json:"differs"`
}

// KernelVerdict is the verdict of a node's current nftables rules for the connection.
type KernelVerdict struct {
	Passes    bool   `json:"passes"`
	DroppedBy string `json:"droppedBy,omitempty"`
	// GuardCause is set if a rule outside the policies drops the connection; see agentapi.NodeTrace.
	GuardCause string `json:"guardCause,omitempty"`
	// Differs is true if the verdict contradicts the policies. A drop by a guard never does.
	Differs bool `json:"differs"`
}

// Complete completes the trace with the agents' responses, which must be in the order of [Trace.Requests].
func (trace Trace) Complete(responses []Response, now time.Time) Result {
	r := Result{From: trace.query.From.Text, To: trace.query.To.Text, OtherPaths: trace.otherPathsSummary, Hops: trace.failedHops, MissingPermissions: trace.gaps.MissingPermissions}
	if c := trace.path; c != nil {
		r.Protocol, r.Port = Port{Protocol: c.ingressFlow.Protocol}.protocolName(), c.ingressFlow.Port
		if c.from.node != "" {
			c = c.withInferredDNSAnswer(responses[0].NodeTrace).withLinkLocalDestination(responses[0].NodeTrace)
		}
		agents := agentResponses{requests: trace.Requests(), responses: responses, now: now, nodeConditions: trace.nodeConditions, gaps: trace.gaps}
		r.Hops, r.Encryption = c.buildHops(agents), c.encryption(agents)
		if c.gatewayUse(agents.first()) != nil && !agents.first().isDivertedInSourcePod() {
			_, use := c.gatewayHop(agents)
			r.EgressGateway = &use
		}
		if hop, _ := c.firewallHop(agents); hop.Verdict == Blocked {
			responses = responses[:c.entryIndex()+1] // the records of later nodes are those of other connections
		}
		r.RecentFlows = c.recentFlows(responses)
	}
	r.Verdict, r.AtHop, r.Cause = overallVerdict(r.Hops)
	return trace.withFamilyResult(r)
}

func (c *connectionPath) buildHops(agents agentResponses) []Hop {
	all := []Hop{c.sourceHop(agents)}
	firewall, hasFirewall := c.firewallHop(agents)
	if hasFirewall && c.from.node == "" {
		all = append(all, firewall)
	}
	if c.service != nil {
		all = append(all, c.serviceHop(agents))
	}
	if c.from.node != "" {
		all = append(all, c.policyHop(HopEgress, agents))
	}
	if c.gatewayUse(agents.first()) != nil {
		hop, _ := c.gatewayHop(agents)
		all = append(all, hop)
	}
	if hasFirewall && c.from.node != "" {
		all = append(all, firewall)
	}
	all = append(all, c.tunnelHops(agents)...)
	if c.to.node != "" {
		all = append(all, c.policyHop(HopIngress, agents))
	}
	all = append(all, c.destinationHop(agents))
	c.explainMissingPodCIDR(all, agents)
	if first := slices.IndexFunc(all, func(hop Hop) bool { return hop.diverted }); first >= 0 {
		if v, _, cause := overallVerdict(all[first:]); v == Blocked && c.hasUnknownEntryNode() {
			all[first].cause += fmt.Sprintf("; through %s, it would fail: %s", c.dnatNode, cause)
		}
		for i := first; i < len(all); i++ {
			all[i].Verdict = Unclear
		}
	}
	return all
}

// markBlocked records that the connection stops at this hop. It does nothing if the hop is already marked as stopped or
// diverted, so the first reason is kept.
func (hop *Hop) markBlocked(reason string) {
	if hop.Verdict != Blocked && !hop.diverted {
		hop.Verdict, hop.cause = Blocked, reason
	}
}

// markUnclear records that the hop could not be verified, and why. It does nothing if the hop stops the connection or
// already has a cause.
func (hop *Hop) markUnclear(reason string) {
	if hop.Verdict == Passes || hop.Verdict == Unclear && hop.cause == "" {
		hop.Verdict, hop.cause = Unclear, reason
	}
}

// markDiverted records that the connection may take another path from this hop on, which makes all later hops unclear.
func (hop *Hop) markDiverted(reason string) {
	hop.Verdict = Unclear
	hop.cause = reason
	hop.diverted = true
}

// addNote appends a line to the hop's notes, and returns it.
func (hop *Hop) addNote(format string, args ...any) string {
	text := fmt.Sprintf(format, args...)
	hop.Notes = append(hop.Notes, text)
	return text
}
