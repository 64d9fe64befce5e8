package uibackend

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/policy"
)

// describePolicies returns the cluster's policies in evaluation order, each with its rules as text and the pods that it
// selects.
func describePolicies(c policy.Cluster) []ui.Policy {
	namespaces := map[string]labels.Labels{}
	for _, n := range c.Namespaces {
		namespaces[n.Name] = n.LabelSet()
	}
	out := []ui.Policy{}
	audited := func(p policy.Policy) bool {
		return slices.ContainsFunc(c.Audited, func(q policy.Policy) bool { return q.Key() == p.Key() })
	}
	for _, p := range slices.SortedFunc(slices.Values(c.AllEnforced().Policies), policy.Policy.Compare) {
		words := ui.Policy{Name: p.Key().String(), Tier: p.Tier.String(), Audit: audited(p), Subjects: []string{}, Ingress: describeRules(p, policy.Ingress), Egress: describeRules(p, policy.Egress)}
		for _, pod := range c.Pods {
			if p.Selects(pod.Namespace, namespaces[pod.Namespace], labels.Set(pod.Labels)) {
				words.Subjects = append(words.Subjects, pod.Key().String())
			}
		}
		slices.Sort(words.Subjects)
		out = append(out, words)
	}
	return out
}

// describeRules returns a sentence for each rule of p in direction d, in order. It returns nil if p does not apply to
// that direction.
func describeRules(p policy.Policy, d policy.Direction) []string {
	rules := p.RulesFor(d)
	if rules == nil {
		return nil
	}
	out := []string{}
	for _, r := range *rules {
		peers := "all peers"
		if !r.AllPeers {
			peers = joinWithOr(r.Peers, func(peer policy.Peer) string { return describePeer(p, peer) })
		}
		if !r.AllPorts {
			peers += ", port " + joinWithOr(r.Ports, describePort)
		}
		text := map[policy.Action]string{policy.Accept: "allows ", policy.Deny: "denies ", policy.Pass: "passes to the next tier: "}[r.Action] + peers
		if r.Name != "" {
			text = r.Name + ": " + text
		}
		out = append(out, text)
	}
	return out
}

func joinWithOr[T any](all []T, word func(T) string) string {
	var words []string
	for _, v := range all {
		words = append(words, word(v))
	}
	return cmp.Or(strings.Join(words, " or "), "nothing")
}

func describePort(p policy.Port) string {
	switch {
	case p.Name != "":
		return fmt.Sprintf("%s/%s", p.Name, p.Protocol)
	case p.First == p.Last:
		return fmt.Sprintf("%d/%s", p.First, p.Protocol)
	case p.First <= 1 && p.Last == 65535:
		return fmt.Sprintf("any/%s", p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Protocol)
}

func describePeer(p policy.Policy, peer policy.Peer) string {
	switch {
	case peer.Block != nil && len(peer.Block.Except) > 0:
		return fmt.Sprintf("%s except %s", peer.Block.CIDR, strings.Trim(fmt.Sprint(peer.Block.Except), "[]"))
	case peer.Block != nil:
		return peer.Block.CIDR.String()
	case peer.Nodes != nil:
		return "nodes" + selectorSuffix(peer.Nodes)
	case peer.APIServer:
		return "the API server"
	case len(peer.Domains) > 0:
		return strings.Trim(fmt.Sprint(peer.Domains), "[]")
	case peer.OwnNamespace:
		return fmt.Sprintf("pods%s in %s", selectorSuffix(peer.Pods), cmp.Or(p.Namespace, "the same namespace"))
	}
	in := "in any namespace"
	if peer.Namespaces == nil {
		return "nothing"
	} else if name, one := peer.Namespaces.RequiresExactMatch("kubernetes.io/metadata.name"); one {
		in = "in " + name
	} else if !peer.Namespaces.Empty() {
		in = "in namespaces" + selectorSuffix(peer.Namespaces)
	}
	return fmt.Sprintf("pods%s %s", selectorSuffix(peer.Pods), in)
}

// selectorSuffix returns s with a leading space, or "" if s is nil or empty.
func selectorSuffix(s labels.Selector) string {
	if s == nil || s.Empty() {
		return ""
	}
	return " " + s.String()
}
