package whycmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/why"
)

// verdictSymbol returns the one-character symbol for a verdict.
func verdictSymbol(v why.Verdict) string {
	switch v {
	case why.Passes:
		return "✓"
	case why.Blocked:
		return "✗"
	}
	return "?"
}

// Print writes the path of a connection, with one line per hop and the details below each.
func Print(w io.Writer, r why.Result) {
	fmt.Fprintf(w, "%s %s → %s %s\n", verdictSymbol(r.Verdict), r.From, r.To, Outcome(r))
	for _, hop := range r.Hops {
		if hop.Kernel != nil && hop.Kernel.Differs {
			fmt.Fprintf(w, "!!! %s\n", MismatchWarning(hop))
		}
	}
	fmt.Fprintln(w)
	for _, hop := range r.Hops {
		fmt.Fprintf(w, "  %s %-8s %s\n", verdictSymbol(hop.Verdict), hop.Kind, Summary(hop))
		for _, line := range Details(hop) {
			fmt.Fprintf(w, "%13s%s\n", "", line)
		}
	}
	if r.Probe != nil {
		printProbe(w, *r.Probe)
	}
	if len(r.Families) > 1 {
		if p := r.Families[1].Probe; p != nil {
			printProbe(w, *p)
		}
		fmt.Fprintf(w, "\n%s\n", strings.Join(FamilyNotes(r), "\n"))
	}
	if r.EgressGateway != nil && r.EgressGateway.Failure == "" {
		fmt.Fprint(w, "\nEncrypted: no, the path from the gateway to the destination is outside the tunnel.\n")
	} else if r.Encryption != "" {
		fmt.Fprintf(w, "\n%s\n", encryptionText(r.Encryption))
	}
	if r.OtherPaths != "" {
		fmt.Fprintf(w, "\nThis is %s.\n", r.OtherPaths)
	}
	if len(r.RecentFlows) > 0 {
		fmt.Fprintln(w, "\nRecent flow records:")
	}
	for _, record := range r.RecentFlows {
		fmt.Fprintf(w, "  %s\n", record)
	}
	if len(r.MissingPermissions) > 0 {
		fmt.Fprintf(w, "\nNot checked:\n  %s\n", strings.Join(r.MissingPermissions, "\n  "))
	}
}

// Outcome describes the overall verdict for the connection, with its cause.
func Outcome(r why.Result) string {
	text := verdictText(r.Verdict)
	switch {
	case r.FamiliesDiffer() && r.Families[1].Verdict == why.Passes:
		return familyOutcome(r, r.Families[1]) + ", but " + familyOutcome(r, r.Families[0])
	case r.FamiliesDiffer() && r.Families[0].Verdict == why.Passes:
		return familyOutcome(r, r.Families[0]) + ", but " + familyOutcome(r, r.Families[1])
	case r.FamiliesDiffer():
		return familyOutcome(r, r.Families[0]) + "; it " + familyOutcome(r, r.Families[1])
	case r.OtherPathPasses:
		text += partialSuffix
	case r.Probe != nil && r.Probe.Outcome == agentapi.ProbeConnected:
		text += ": a real connection succeeded"
	case r.Verdict == why.Passes && len(r.EntryNodes) > 0:
		text += " on every eligible node, if the load balancer delivers it"
	case r.Verdict == why.Passes && endsOutside(r):
		text = "leaves the cluster"
	case r.Verdict == why.Unclear && allowedByPolicies(r):
		return text + ": the policies allow it, but " + r.Cause
	}
	if g := r.EgressGateway; g != nil && r.Verdict == why.Passes && r.Probe == nil {
		text += fmt.Sprintf(" through %s, from %s", g.Node, g.Source)
	}
	if r.Cause != "" {
		text += ": " + r.Cause
	}
	return text
}

const partialSuffix = " on some paths"

func endsOutside(r why.Result) bool {
	last := r.Hops[len(r.Hops)-1]
	return last.Kind == why.HopDestination && last.Node == ""
}

// familyOutcome is like Outcome, for one IP family of r.
func familyOutcome(r why.Result, f why.FamilyResult) string {
	text := verdictText(f.Verdict)
	hasConnected := f.Probe != nil && f.Probe.Outcome == agentapi.ProbeConnected
	switch {
	case f.OtherPathPasses:
		text += partialSuffix
	case f.Verdict == why.Passes && endsOutside(r) && !hasConnected:
		text = "leaves the cluster"
	}
	return strings.TrimSuffix(fmt.Sprintf("%s over %s: %s", text, f.Family, f.Cause), ": ")
}

// FamilyNotes returns the sentences about the IP family that the hops of r do not show, if there is one.
func FamilyNotes(r why.Result) []string {
	if len(r.Families) < 2 {
		return nil
	}
	shown, other := r.Families[0], r.Families[1]
	all := []string{fmt.Sprintf("These steps are for %s.", shown.Family)}
	if other.Source.IsValid() {
		all[0] += fmt.Sprintf(" To see those for %s, use %s as the source.", other.Family, other.Source)
	}
	if !r.FamiliesDiffer() { // otherwise, Outcome describes both
		all = append(all, "The connection also "+familyOutcome(r, other)+".")
	}
	return all
}

// Summary returns the one-line description of a hop. For a policy hop, it includes the node that enforces the policy.
func Summary(hop why.Hop) string {
	if hop.Policy != nil {
		return hop.Node + ": " + hop.Summary
	}
	return hop.Summary
}

// Details returns the explanatory lines that are printed below a hop.
func Details(hop why.Hop) []string {
	var lines []string
	if hop.Policy != nil && hop.Policy.Nearest != nil {
		n := hop.Policy.Nearest
		rule := fmt.Sprintf("rule %d of %s", n.Rule, n.Policy)
		if n.Name != "" {
			rule += fmt.Sprintf(" (%s)", n.Name)
		}
		lines = append(lines, "the closest match is "+rule+":")
		for _, d := range n.Mismatches {
			lines = append(lines, "  "+d)
		}
	}
	lines = append(lines, hop.Notes...)
	// Omit the kernel's verdict if the kernel drops a connection that the policies allow only because a domain rule is
	// still waiting for a DNS response. One of s.Notes explains that case.
	if hop.Kernel != nil && (hop.Kernel.Passes || hop.Verdict != why.Passes) && !isOverruled(*hop.Kernel, hop.Checks) {
		lines = append(lines, "Kith's nftables table "+describeKernelVerdict(hop.Kernel.DroppedBy))
	}
	return lines
}

// isOverruled reports whether the kernel's verdict accepts a connection that, according to a check, Kith drops for how
// it arrives. The verdict assumes that a connection arrives in a permitted way, such as through a NodePort.
func isOverruled(k why.KernelVerdict, checks []agentapi.Check) bool {
	return k.Passes && slices.ContainsFunc(checks, func(c agentapi.Check) bool { return c.Cause == agentapi.CauseDroppedByGuard })
}

// describeKernelVerdict describes what the kernel does with a connection. droppedBy names the rule that drops it, or is
// empty if it is accepted.
func describeKernelVerdict(droppedBy string) string {
	if droppedBy == "" {
		return "accepts it"
	}
	return "drops it: " + droppedBy
}

// MismatchWarning returns the warning for a hop whose kernel verdict differs from the policies.
func MismatchWarning(hop why.Hop) string {
	if hop.Kernel.Passes {
		return fmt.Sprintf("The kernel of %s allows traffic that the policies deny. Run `kith status` to check the node.", hop.Node)
	}
	return fmt.Sprintf("The kernel of %s drops traffic that the policies allow. Run `kith status` to check the node.", hop.Node)
}

// PrintLocal writes this node's verdict and checks for a flow.
func PrintLocal(w io.Writer, local LocalReport) {
	if !isOverruled(why.KernelVerdict{Passes: local.Accepted}, local.Checks) {
		fmt.Fprintf(w, "Kith's nftables table on this node %s\n", describeKernelVerdict(local.DroppedBy))
	}
	if g := local.EgressGateway; g != nil && g.Failure == "" {
		fmt.Fprintf(w, "EgressGateway %s: leaves through %s, and the destination sees %s\n", g.Name, g.Node, g.Source)
	}
	for _, c := range local.Checks {
		fmt.Fprintf(w, "%s %-11s %s\n", verdictSymbol(checkVerdict(c)), c.Kind, c.Detail)
	}
	for _, o := range local.Obstacles {
		fmt.Fprintln(w, o)
	}
	if local.Listening != nil && !*local.Listening {
		fmt.Fprintln(w, "no process listens on the port")
	}
	for _, r := range local.Flows {
		fmt.Fprintln(w, r)
	}
}

// PrintSuggestions writes the suggested policies as YAML for kubectl apply.
func PrintSuggestions(w io.Writer, repair suggestcmd.Repair) {
	if len(repair.Policies) > 0 {
		fmt.Fprint(w, "\nThis would allow it:\n\n", repair.YAML)
	}
}

func encryptionText(e why.Encryption) string {
	switch e {
	case why.Encrypted:
		return "Encrypted: yes, with WireGuard between the nodes."
	case why.Unencrypted:
		return "Encrypted: no, at least part of the path is outside the tunnel."
	case why.SameNode:
		return "Encrypted: no, it does not leave the node."
	}
	return "Encrypted: unknown, the route of a sending pod or node was not verified."
}

func verdictText(v why.Verdict) string {
	return map[why.Verdict]string{why.Passes: "gets through", why.Blocked: "does not get through", why.Unclear: "could not be verified"}[v]
}

// allowedByPolicies reports whether the egress and ingress policies both allow the connection, and the verdict is
// unknown only because the nodes' kernels could not be checked.
func allowedByPolicies(r why.Result) bool {
	allowed := 0
	for _, hop := range r.Hops {
		if hop.Policy != nil && hop.Policy.Allowed && hop.Kernel == nil {
			allowed++
		}
	}
	return allowed == 2 && (r.AtHop == why.HopEgress || r.AtHop == why.HopIngress)
}

// printProbe writes the result of a real connection attempt, and whether it matches the prediction.
func printProbe(w io.Writer, p why.Probe) {
	attempt := "not sent"
	if f := p.Flow; f.Source.IsValid() {
		attempt = fmt.Sprintf("%s → %s %s", f.Source, f.Destination, why.Port{Number: f.Port, Protocol: identity.Protocol(f.Protocol)})
	}
	fmt.Fprintf(w, "\n  %s %-8s %s: %s\n", verdictSymbol(ProbeVerdict(p.Probe)), why.HopProbe, attempt, p.Detail)
	switch {
	case p.Differs && p.PredictedVerdict == why.Blocked:
		fmt.Fprintf(w, "%13sthis differs from the prediction at %q: %s\n", "", p.PredictedHop, p.PredictedCause)
	case p.Differs:
		fmt.Fprintf(w, "%13sthis differs from the prediction; check what Kith cannot see: the network outside the nodes,\n", "")
		fmt.Fprintf(w, "%13stc and eBPF programs, and the server itself\n", "")
	case p.PredictedVerdict == why.Unclear && p.Outcome == agentapi.ProbeFailed:
		fmt.Fprintf(w, "%13sthe likely cause is at %q: %s\n", "", p.PredictedHop, p.PredictedCause)
	case p.PredictedVerdict == ProbeVerdict(p.Probe) && p.PredictedVerdict != why.Unclear:
		fmt.Fprintf(w, "%13sthis matches the prediction\n", "")
	}
}
