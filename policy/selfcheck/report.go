package selfcheck

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// minLogInterval limits how often mismatches are logged. Each message is large, because it describes all pods,
// namespaces and policies involved.
const minLogInterval = 10 * time.Second

// reportMismatch stores a mismatch between the kernel and the policies, with the pods, namespaces and policies
// involved. It logs only the first mismatch of each flow.
func (c *Checker) reportMismatch(d suspectFlow, subset policy.Cluster, found agentapi.Disagreement) {
	found.Source = formatAsWhyArg(d.Source)
	found.Destination = formatAsWhyArg(d.Destination)
	found.Protocol = d.Protocol
	if d.Destination.Port > 0 {
		found.Destination = fmt.Sprintf("%s:%d", found.Destination, d.Destination.Port)
	}
	found.Last, found.Inputs = time.Now(), describeInputs(subset)
	found.First = found.Last
	if !c.storeMismatch(d.key.Flow, &found) {
		return
	}
	c.Log.Error("the kernel's verdict differs from the policies", "source", found.Source, "destination", found.Destination,
		"protocol", found.Protocol, "end", found.Direction, "kernel", found.KernelVerdict, "specified", found.PolicyVerdict, "rule", found.Rule,
		"reason", found.Reason, "inputs", found.Inputs)
}

// storeMismatch stores found, merged with any earlier mismatch of the same flow and verdict. It reports whether the
// caller should log the mismatch.
func (c *Checker) storeMismatch(f policy.Flow, found *agentapi.Disagreement) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mismatchCount++
	same := func(k mismatch) bool {
		return k.Source == found.Source && k.Destination == found.Destination && k.Protocol == found.Protocol && k.Direction == found.Direction && k.KernelVerdict == found.KernelVerdict
	}
	if i := slices.IndexFunc(c.mismatches, same); i >= 0 {
		found.First, found.Count = c.mismatches[i].First, c.mismatches[i].Count
		c.mismatches = slices.Delete(c.mismatches, i, i+1)
	}
	found.Count++
	c.mismatches = append(c.mismatches[max(0, len(c.mismatches)-maxHistory+1):], mismatch{Disagreement: *found, flow: f, rulesWrong: !found.RulesAgree})
	if found.Count > 1 || found.Last.Sub(c.lastLogged) < minLogInterval {
		return false
	}
	c.lastLogged = found.Last
	return true
}

// formatAsWhyArg formats an endpoint as a command-line argument for "kith why".
func formatAsWhyArg(p flow.Endpoint) string {
	switch {
	case p.Owner == nil && p.Address.Is6():
		return "[" + p.Address.String() + "]"
	case p.Owner == nil:
		return p.Address.String()
	case p.Pod == "":
		return "node/" + p.Node
	}
	return p.Namespace + "/" + p.Pod
}

// State returns the total number of mismatches, and the latest one for each recent flow.
func (c *Checker) State() agentapi.SelfCheck {
	c.mu.Lock()
	defer c.mu.Unlock()
	state := agentapi.SelfCheck{Disagreements: c.mismatchCount}
	for _, m := range c.mismatches {
		state.Recent = append(state.Recent, m.Disagreement)
	}
	return state
}

// Problems returns an error for each ongoing mismatch, and a warning for each other one of the last hour.
func (c *Checker) Problems() []agentapi.Problem {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []agentapi.Problem
	for _, k := range c.mismatches {
		if k.isOngoing() || time.Since(k.Last) <= problems.Of(agentapi.CodeKernelDisagrees).Retention {
			out = append(out, mismatchProblem(k))
		}
	}
	return out
}

func mismatchProblem(k mismatch) agentapi.Problem {
	specified := "deny"
	if k.KernelVerdict == string(flow.Denied) {
		specified = "allow"
	}
	detail := fmt.Sprintf("the kernel %s %s → %s %s at %s, but the policies %s it: %s", k.KernelVerdict, k.Source, k.Destination, k.Protocol, k.Direction, specified, k.Reason)
	if k.Rule != "" {
		detail += "; the kernel's rule is " + k.Rule
	}
	const clock = "15:04:05 MST"
	detail += "; "
	if k.Count > 1 {
		detail += fmt.Sprintf("%d times since %s, ", k.Count, k.First.UTC().Format(clock))
	}
	p := problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodeKernelDisagrees,
		Detail: detail + "last at " + k.Last.UTC().Format(clock),
		Effect: "The installed rules match the policies, so the agent cannot repair this.",
		Remedy: "Report it as a bug, with the output of `kith status -o json`.",
	})
	p.Subject = "pod " + k.Source
	if k.Direction == policy.Ingress.String() {
		p.Subject, _, _ = strings.Cut("pod "+k.Destination, ":") // without the port
	}
	if !k.isOngoing() {
		p = problems.WithCause(p, agentapi.CauseRepaired)
	}
	if k.RulesAgree {
		return p
	}
	target := k.Destination
	if k.Protocol != "TCP" {
		target += "/" + k.Protocol
	}
	p.Effect = "The policies were not enforced as written until the agent reconciled its table."
	if k.rulesWrong {
		p.Effect = "The policies are not enforced as written until the agent has repaired its table."
	}
	p.Remedy = fmt.Sprintf("Run `kith why %s %s` for the current verdict. If no other process modified the table, "+
		"report a bug with the output of `kith status -o json`.", k.Source, target)
	return p
}
