// Package conditions is the model behind the status conditions of ClusterNetworkPolicies, EgressGateways and
// NodeFirewalls.
//
//	each agent ── Report ──► package exchange ── []Node ──► each kind ── []Update ──► package writer
//
// Invariant: an object is Enforced only if every node that it applies to has reported the current version, and the
// node's agent still responds.
//
// Out of scope: the format of each kind's part of a Report, and conditions that only one kind has.
package conditions

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/phrase"
)

// Report is what a node's kernel enforces.
type Report struct {
	Policies string // the digest of the ClusterNetworkPolicies
	Gateways string // empty without EgressGateways
	Firewall string // empty if the node has no firewall
}

// String encodes r as POLICIES[+GATEWAYS][~FIREWALL]. Other agents and programs read that value from the Node's
// annotation, so the separators must not change.
func (r Report) String() string {
	value := r.Policies
	if r.Gateways != "" {
		value += "+" + r.Gateways
	}
	if r.Firewall != "" {
		value += "~" + r.Firewall
	}
	return value
}

// ParseReport decodes the result of [Report.String]. Malformed input yields parts that match no version.
func ParseReport(value string) (r Report) {
	value, r.Firewall, _ = strings.Cut(value, "~")
	r.Policies, r.Gateways, _ = strings.Cut(value, "+")
	return r
}

// Node is a node as seen by the agent that writes conditions.
type Node struct {
	Name   string
	Report Report // the latest one, or the zero value
	// Live is false if the node's agent does not respond. The report may then no longer hold.
	Live bool
}

// Find returns the node with the given name from a list sorted by name. A missing node has no report and is not live.
func Find(nodes []Node, name string) Node {
	if i, found := slices.BinarySearchFunc(nodes, name, func(n Node, name string) int { return strings.Compare(n.Name, name) }); found {
		return nodes[i]
	}
	return Node{Name: name}
}

// MajorityIsLive reports whether more than half of the nodes are live. That holds on at most one side of a partition.
func MajorityIsLive(nodes []Node) bool {
	live := 0
	for _, n := range nodes {
		if n.Live {
			live++
		}
	}
	return 2*live > len(nodes)
}

// Update is the desired status of one object.
type Update struct {
	UID        string
	Conditions []metav1.Condition
	// Write stores the status in the API server.
	Write func(context.Context) error
}

// Rollout is the progress of an object over the nodes that it applies to. The zero value has no nodes.
type Rollout struct {
	Total, Applied       int
	behind, unresponsive []string
}

// Add counts a node that has reported the version have, and should enforce the version want.
func (r *Rollout) Add(n Node, have, want string) {
	r.Total++
	if have == want {
		r.Applied++
	} else {
		r.behind = append(r.behind, n.Name)
	}
	if !n.Live {
		r.unresponsive = append(r.unresponsive, n.Name)
	}
}

// Reasons holds one kind's reasons for the Enforced condition. Each effect tells the user what the state means for
// traffic on the named nodes.
type Reasons struct {
	BehindReason, BehindEffect             string
	UnresponsiveReason, UnresponsiveEffect string
}

// Enforced returns the Enforced condition, without generation and transition time. It is False if a node is behind or
// there is no node, and otherwise Unknown if an agent does not respond.
func (r *Rollout) Enforced(w Reasons) metav1.Condition {
	c := metav1.Condition{
		Type: "Enforced", Status: metav1.ConditionTrue, Reason: "Enforced",
		Message: fmt.Sprintf("enforced on %d of %d nodes", r.Applied, r.Total),
	}
	switch {
	case len(r.behind) > 0 || r.Total == 0:
		c.Status, c.Reason = metav1.ConditionFalse, w.BehindReason
	case len(r.unresponsive) > 0:
		c.Status, c.Reason = metav1.ConditionUnknown, w.UnresponsiveReason
		c.Message = "last " + c.Message
	}
	if len(r.behind) > 0 {
		c.Message += fmt.Sprintf("; waiting for %s, where %s", Abbreviate(r.behind), w.BehindEffect)
	}
	if len(r.unresponsive) > 0 {
		c.Message += fmt.Sprintf("; no response from the agent on %s, where %s", Abbreviate(r.unresponsive), w.UnresponsiveEffect)
	}
	return c
}

// Abbreviate joins the first five items for a condition's message, and counts the rest.
func Abbreviate[T any](all []T) string {
	const maxItems = 5
	return phrase.List(all, maxItems)
}
