package selfcheck

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

const (
	// maxInputBytes limits the length of the text that describes one pod, namespace or policy. maxInputs limits the
	// number of such descriptions.
	maxInputBytes = 2 << 10
	maxInputs     = 32
)

// describeInputs returns a line of text for each pod, namespace and policy that a decision depended on.
func describeInputs(subset policy.Cluster) []string {
	var out []string
	addLine := func(format string, args ...any) {
		if len(out) == maxInputs {
			return
		}
		s := fmt.Sprintf(format, args...)
		if len(s) > maxInputBytes {
			s = strings.ToValidUTF8(s[:maxInputBytes], "") + "…"
		}
		out = append(out, s)
	}
	for _, p := range subset.Pods {
		addLine("pod %s/%s %v, labels %v, ports %v", p.Namespace, p.Name, p.Addresses, p.Labels, p.Ports)
	}
	for _, n := range subset.Namespaces {
		addLine("namespace %s, labels %v", n.Name, n.Labels)
	}
	all := slices.SortedFunc(slices.Values(subset.Policies), policy.Policy.Compare)
	for _, p := range all[:min(len(all), maxInputs)] {
		scope := p.Namespace
		if p.Namespaces != nil {
			scope = p.Namespaces.String()
		}
		addLine("%s %s, priority %d, of pods %q in %q%s%s", p.Tier, p.Key(), p.Priority, p.Subject, scope, describeRules(p, policy.Ingress), describeRules(p, policy.Egress))
	}
	return out
}

// describeRules formats the rules of p for direction d.
func describeRules(p policy.Policy, d policy.Direction) string {
	if p.RulesFor(d) == nil {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, ", %s", d)
	for i, r := range *p.RulesFor(d) {
		if b.Len() > maxInputBytes {
			break
		}
		fmt.Fprintf(&b, " %d: %s", i, r.Action)
		if r.AllPeers {
			b.WriteString(" all")
		}
		for _, peer := range r.Peers {
			block := peer.Block
			peer.Block = nil
			switch {
			case block != nil:
				fmt.Fprintf(&b, " %+v", *block)
			default:
				fmt.Fprintf(&b, " %+v", peer)
			}
		}
		if r.AllPorts {
			b.WriteString(" on all ports")
		} else {
			fmt.Fprintf(&b, " on %+v", r.Ports)
		}
	}
	return b.String()
}
