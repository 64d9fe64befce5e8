package flow

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// TimeLayout is the time layout of text output. It omits the date, which only the JSON form has.
const TimeLayout = "15:04:05.000"

// String formats the record as one line: time, source, destination, verdict and policy.
func (r Record) String() string {
	at := r.Time.Local().Format(TimeLayout)
	if r.LostInNamespace != "" {
		r.Node = r.LostInNamespace + " on " + r.Node
	}
	if r.Lost > 0 {
		return fmt.Sprintf("%s  %s: %d records of %s traffic are missing: %s", at, r.Node, r.Lost, cmp.Or(r.Verdict, "firewall"), r.LossCause)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s → %s %s  %s", at, r.Source, r.Destination.stringWithPort(), Total{Protocol: r.Protocol, IPv6: r.IsIPv6()}.ProtocolText(), r.DecisionText())
	if r.Count > 1 {
		fmt.Fprintf(&b, " ×%d", r.Count)
	}
	if r.Destination.Domain != "" && r.Summary == nil {
		b.WriteString(", resolved from " + r.Destination.Domain)
	}
	if r.ServiceName != "" {
		b.WriteString(", via Service " + r.ServiceName)
	}
	if g := r.EgressGateway; g != nil && g.Source.IsValid() {
		fmt.Fprintf(&b, ", via gateway %s from %s", g.Node, g.Source)
	} else if g != nil && r.Verdict != Denied {
		fmt.Fprintf(&b, ", but dropped: EgressGateway %s is unavailable", g.Name)
	}
	if r.FinalStats != nil && !r.Answered {
		b.WriteString(", no reply")
	}
	if r.PolicyVerdict != "" {
		fmt.Fprintf(&b, ", %s by the current policies", r.PolicyVerdict)
	}
	if r.Stray != "" && r.Stray != StrayOutdated {
		b.WriteString("; " + r.Stray.description())
	}
	if r.FromNotice {
		fmt.Fprintf(&b, ", reported by %s", r.Node)
	}
	return b.String()
}

// IsIPv6 reports whether the flow is known to use IPv6. A traffic history does not store the IP family.
func (r Record) IsIPv6() bool { return r.Summary == nil && r.Source.Address.Is6() }

// Wide is like String, but adds IPs, workloads, nodes and the reason.
func (r Record) Wide() string {
	if r.Lost > 0 {
		return r.String()
	}
	short := r
	short.Destination.Domain = "" // wideString names it
	parts := []string{short.String(), r.Source.wideString() + " → " + r.Destination.wideString()}
	if r.Service.IsValid() {
		parts = append(parts, "via "+r.Service.String())
	}
	if r.FinalStats != nil {
		parts = append(parts, "for "+r.Duration.Round(time.Millisecond).String())
	}
	if r.FinalStats != nil && r.Packets > 0 {
		parts = append(parts, fmt.Sprintf("%d packets, %d bytes", r.Packets, r.Bytes))
	}
	if r.Decision != nil && r.Reason != "" {
		parts = append(parts, r.Reason)
	}
	if r.Audit != nil {
		parts = append(parts, "audit: "+r.Audit.Reason)
	}
	return strings.Join(append(parts, "recorded by "+r.Node), "; ")
}

// DecisionText formats the verdict, direction and deciding policy, followed by the audit verdict if there is one.
// DecisionText returns the verdict with its direction and policies.
func (r Record) DecisionText() string {
	switch {
	case r.Verdict == Reset && r.Direction == Egress:
		return "reset sent to the client: " + r.ResetCause
	case r.Verdict == Reset:
		return "reset sent to the server: " + r.ResetCause
	}
	s := fmt.Sprintf("%s at %s%s", r.Verdict, r.Direction, r.policySuffix())
	if r.Firewall != "" {
		s = fmt.Sprintf("%s at the node firewall%s", r.Verdict, r.policySuffix())
	}
	if r.EgressGateway != nil && r.Verdict == Denied {
		s += " by EgressGateway " + r.EgressGateway.Name
	}
	if r.Audit != nil {
		s += fmt.Sprintf("; audit: would be %s%s", r.Audit.Verdict, r.Audit.policySuffix())
	}
	return s + r.Firewall.suffix()
}

// policySuffix returns the text that is printed after a verdict, such as " by data/db". It names the deciding policy or
// the isolating policies, and is empty if there are none.
func (d *Decision) policySuffix() string {
	switch {
	case d == nil:
	case d.Policy != "":
		return " by " + d.Policy
	case len(d.IsolatedBy) > 0:
		return ": no rule of " + strings.Join(d.IsolatedBy, ", ") + " allows it"
	}
	return ""
}

// String returns the endpoint's pod name, node name or IP.
func (e Endpoint) String() string {
	switch {
	case e.Summary != nil && e.Summary.Name != "":
		return e.Summary.Name
	case e.QualifiedPodName() != "":
		return e.QualifiedPodName()
	case e.Owner != nil:
		return "node " + e.Node
	}
	return e.Address.String()
}

func (e Endpoint) stringWithPort() string {
	if e.Port == 0 {
		return e.String()
	}
	if e.Owner == nil {
		return netip.AddrPortFrom(e.Address, e.Port).String()
	}
	return fmt.Sprintf("%s:%d", e, e.Port)
}

func (e Endpoint) wideString() string {
	s := e.Address.String()
	if e.Port != 0 {
		s = netip.AddrPortFrom(e.Address, e.Port).String()
	}
	switch {
	case e.Owner == nil && e.DomainExpired:
		return fmt.Sprintf("%s (outside; expired DNS answer for %s)", s, e.Domain)
	case e.Owner == nil && e.Domain != "":
		return fmt.Sprintf("%s (outside; resolved from %s)", s, strings.Join(e.Domains(), ", "))
	case e.Owner == nil:
		return s + " (outside)"
	case e.Pod == "":
		return fmt.Sprintf("%s (node %s)", s, e.Node)
	}
	return fmt.Sprintf("%s (%s on %s)", s, cmp.Or(e.Workload, "Pod"), e.Node)
}
