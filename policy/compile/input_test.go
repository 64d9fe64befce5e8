package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// This file repeats a part of package compiletest, which the tests of this package cannot import.

// Input is the complete input from which a ruleset is compiled.
type Input struct {
	Pods        []identity.Pod
	Namespaces  []identity.Namespace
	Policies    []policy.Policy
	Attachments []Attachment
	Network     Network
}

// Compile returns the ruleset for the given input.
func Compile(in Input) ruleset.Ruleset { return CompilerOf(in).Ruleset() }

// CompilerOf returns a Compiler that is loaded with the given input.
func CompilerOf(in Input) *Compiler {
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	return c
}

// AnswerElement returns the set element that allows a pod to reach an IP to which a ClusterNetworkPolicy's domain
// resolved. Both IPs must be of the same family.
func AnswerElement(d policy.Domain, pod, address netip.Addr) ruleset.ElementChange {
	return scopedDomain{name: d}.answerElement(pod, address)
}
