// Package compiletest compiles rulesets from a complete input, and holds them in memory for package sim. Only tests
// import it.
package compiletest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Input is the complete input from which a ruleset is compiled.
type Input struct {
	Pods        []identity.Pod
	Namespaces  []identity.Namespace
	Policies    []policy.Policy
	Attachments []compile.Attachment
	Network     compile.Network
}

// Compile returns the ruleset for the given input.
func Compile(in Input) ruleset.Ruleset { return CompilerOf(in).Ruleset() }

// CompilerOf returns a Compiler that is loaded with the given input.
func CompilerOf(in Input) *compile.Compiler {
	c := compile.NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	return c
}

// NodeInput returns the compiler's input for the named node. Each pod with an IP in the node's pod CIDRs gets an
// attachment. An IP that several pods list goes to the newest pod.
func NodeInput(c policy.Cluster, name string) Input {
	in := Input{
		Pods: c.Pods, Namespaces: c.Namespaces, Policies: c.Policies,
		Network: compile.Network{Node: name, Nodes: c.Nodes, APIServer: c.APIServer, LogDenials: true},
	}
	n := slices.IndexFunc(c.Nodes, func(n policy.Node) bool { return n.Name == name })
	for i, p := range c.Pods {
		a := compile.Attachment{
			Pod: p.Key(), UID: p.UID, Interface: fmt.Sprintf("%s%010x", compile.VethPrefix, i),
			MAC: ruleset.MAC{2, 0, 0, 0, byte(n), byte(i)},
		}
		for _, addr := range p.Addresses {
			if supernet.AnyContains(c.Nodes[n].PodCIDRs, addr) && isNewestOwner(c.Pods, p, addr) {
				a.Addresses = append(a.Addresses, addr)
			}
		}
		if len(a.Addresses) > 0 {
			in.Attachments = append(in.Attachments, a)
		}
	}
	return in
}

func isNewestOwner(pods []identity.Pod, p identity.Pod, a netip.Addr) bool {
	return !slices.ContainsFunc(pods, func(q identity.Pod) bool { return slices.Contains(q.Addresses, a) && q.IsNewerThan(p) })
}

// NodeRuleset returns the ruleset of the named node, with the elements for the cluster's DNS answers.
func NodeRuleset(c policy.Cluster, name string) ruleset.Ruleset {
	compiler := CompilerOf(NodeInput(c, name))
	rules := compiler.Ruleset()
	for _, e := range AnswerElements(compiler, c.DNSAnswers) {
		rules.Sets[e.Set].Elements[e.Key] = e.Value
	}
	return rules
}

// AnswerElements converts DNS answers that local pods received into the set elements that let those pods reach the
// resolved IPs under their FQDN rules, as of the compiler's last Commit.
func AnswerElements(c *compile.Compiler, answers []policy.DNSAnswer) (elements []ruleset.ElementChange) {
	for ip, client := range c.DNSClients() {
		if ip != client.Addresses[0] {
			continue
		}
		pod := c.ClusterSubset(ip).Pods[0].Key()
		for _, answer := range answers {
			if answer.Pod == pod {
				elements = append(elements, client.AnswerElements(answer.Name, answer.Address)...)
			}
		}
	}
	return elements
}

// AnswerElement returns the set element that allows a pod to reach an IP to which a ClusterNetworkPolicy's domain
// resolved. Both IPs must be of the same family.
func AnswerElement(d policy.Domain, pod, address netip.Addr) ruleset.ElementChange {
	prefix := ruleset.SetDNS6
	if address.Is4() {
		prefix = ruleset.SetDNS4
	}
	return ruleset.ElementChange{Set: ruleset.DomainSet(prefix, d), Key: ruleset.ExactKey(ruleset.AddrPart(pod), ruleset.AddrPart(address))}
}
