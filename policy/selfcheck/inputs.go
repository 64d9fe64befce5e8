package selfcheck

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

const (
	// maxInputBytes limits the description of one pod, namespace or policy, and maxInputs the number of descriptions.
	longest    = 2 << 10
	mostInputs = 32
)

// describeInputs returns a line of text for each pod, namespace and policy that a decision depended on.
func inputs(part policy.Cluster) []string {
	var out []string
	say := func(format string, args ...any) {
		if len(out) == mostInputs {
			return
		}
		s := fmt.Sprintf(format, args...)
		if len(s) > longest {
			s = strings.ToValidUTF8(s[:longest], "") + "…"
		}
		out = append(out, s)
	}
	for _, p := range part.Pods {
		say("pod %s/%s %v, labels %v, ports %v", p.Namespace, p.Name, p.Addresses, p.Labels, p.Ports)
	}
	for _, n := range part.Namespaces {
		say("namespace %s, labels %v", n.Name, n.Labels)
	}
	all := slices.SortedFunc(slices.Values(part.Policies), policy.Policy.Compare)
	for _, p := range all[:min(len(all), mostInputs)] {
		scope := p.Namespace
		if p.Namespaces != nil {
			scope = p.Namespaces.String()
		}
		say("%s %s, priority %d, of pods %q in %q%s%s", p.Tier, p.Key(), p.Priority, p.Subject, scope, rules(p, policy.Ingress), rules(p, policy.Egress))
	}
	return out
}

// describeRules formats the rules of p for direction d.
func rules(p policy.Policy, d policy.Direction) string {
	if p.In(d) == nil {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, ", %s", d)
	for i, r := range *p.In(d) {
		if b.Len() > longest {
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
