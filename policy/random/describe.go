package random

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Describe formats c as text for test failure messages.
func Describe(c policy.Cluster) string {
	var b strings.Builder
	for _, n := range c.Nodes {
		fmt.Fprintf(&b, "node %s %v %v stated %v mesh %v\n", n.Name, n.Labels, n.Addresses, n.UnverifiedIPs, n.MeshIPs)
	}
	fmt.Fprintf(&b, "API server %v\n", c.APIServer)
	for _, n := range c.Namespaces {
		fmt.Fprintf(&b, "namespace %s %v\n", n.Name, n.Labels)
		describePending(&b, n.PendingLabels)
	}
	for _, p := range c.Pods {
		fmt.Fprintf(&b, "pod %s %v %v %v created %d\n", p.Key(), p.Addresses, p.Labels, p.Ports, p.Created.Unix())
		describePending(&b, p.PendingLabels)
	}
	for _, a := range c.DNSAnswers {
		fmt.Fprintf(&b, "a name server answered %s that %s is %s\n", a.Pod, a.Name, a.Address)
	}
	for _, p := range c.Policies {
		fmt.Fprintf(&b, "policy %s for %s\n", p.Key(), describeSelector(p.Subject))
		if p.Tier != policy.NetworkPolicy {
			fmt.Fprintf(&b, "  %s %d, of namespaces %s\n", p.Tier, p.Priority, describeSelector(p.Namespaces))
		}
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			if rules := p.RulesFor(d); rules != nil {
				fmt.Fprintf(&b, "  %s\n", d)
				describeRules(&b, *rules)
			}
		}
	}
	return b.String()
}

func describePending(b *strings.Builder, pending *identity.Labels) {
	if pending != nil {
		fmt.Fprintf(b, "  pending labels {%s}\n", pending)
	}
}

func describeRules(b *strings.Builder, rules policy.Rules) {
	for i, r := range rules {
		var peers []string
		if r.AllPeers {
			peers = append(peers, "anybody")
		}
		for _, p := range r.Peers {
			switch {
			case p.Block != nil:
				peers = append(peers, fmt.Sprintf("%s except %v", p.Block.CIDR, p.Block.Except))
			case len(p.Domains) > 0:
				peers = append(peers, fmt.Sprintf("domains %v", p.Domains))
			case p.APIServer:
				peers = append(peers, "the API server")
			case p.Nodes != nil:
				peers = append(peers, "nodes "+describeSelector(p.Nodes))
			case p.OwnNamespace:
				peers = append(peers, "pods "+describeSelector(p.Pods)+" here")
			default:
				peers = append(peers, "pods "+describeSelector(p.Pods)+" of namespaces "+describeSelector(p.Namespaces))
			}
		}
		fmt.Fprintf(b, "    %d: %s %s; all ports %t, ports %v\n", i, r.Action, strings.Join(peers, " or "), r.AllPorts, r.Ports)
	}
}

func describeSelector(s labels.Selector) string {
	if s == nil {
		return "{nothing}"
	}
	return "{" + s.String() + "}"
}
