package diffcmd

import (
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/egress"
)

// The numbers of the routes that use no gateway.
const (
	routeDirect = iota
	routeDropped
)

// routeTable numbers the ways in which traffic can leave the cluster. An entry is the route's description.
type routeTable []string

// gatewayRule is the part of an EgressGateway's destinations that takes one route.
type gatewayRule struct {
	object       egress.EgressGateway
	destinations []netip.Prefix
	route        int
}

// compareGateways adds to r the traffic that leaves the cluster by another route.
//
// The first matching EgressGateway applies, like a policy of the Admin tier, so package diff can compare them. A policy
// has only two verdicts, so there is one comparison for each bit of the routes' numbers.
func (r *DiffReport) compareGateways(before, after manifest.Manifests) {
	if len(before.EgressGateways)+len(after.EgressGateways) == 0 {
		return
	}
	routes := routeTable{routeDirect: "it leaves from the pod's node", routeDropped: "drops it"}
	oldRules := routes.rulesOf(before.EgressGateways)
	newRules := routes.rulesOf(withCreationTimes(after.EgressGateways, before.EgressGateways))
	for bit := range bits.Len(uint(len(routes) - 1)) {
		var oldByName, newByName map[policy.Name]gatewayRule
		before.Cluster.Policies, oldByName = asPolicies(oldRules, bit)
		after.Cluster.Policies, newByName = asPolicies(newRules, bit)
		lines, complete := diff.CompareExternal(before.Cluster, after.Cluster)
		if !complete {
			r.markInconclusive("EgressGateways, because their selectors are too complex; compare fewer at a time")
			return
		}
		for _, l := range lines {
			was, now := oldByName[l.Old.Policy], newByName[l.New.Policy]
			if bits.TrailingZeros(uint(was.route^now.route)) != bit {
				continue // the comparison of a lower bit found this change
			}
			c := newChange(diff.Line{Allowed: now.route != routeDropped, Direction: l.Direction, Ports: l.Ports}, []string{l.Subject}, l.Peers)
			c.EgressGateway, c.BySelector = true, true
			c.Partial = l.Partial
			c.Causes = []changeCause{{Direction: c.Direction, Before: routes.describe(was), After: routes.describe(now)}}
			r.gatewayChanges = append(r.gatewayChanges, c)
		}
	}
	slices.SortStableFunc(r.gatewayChanges, func(a, b Change) int { return slices.Compare(a.Subjects, b.Subjects) })
}

// withCreationTimes returns the objects with the ages that they would have after they were applied over existing.
func withCreationTimes(objects, existing []egress.EgressGateway) (out []egress.EgressGateway) {
	now := time.Now()
	for _, o := range objects {
		switch i := slices.IndexFunc(existing, func(e egress.EgressGateway) bool { return e.Name == o.Name }); {
		case !o.Created.IsZero():
		case i >= 0:
			o.Created = existing[i].Created
		default:
			o.Created = now
		}
		out = append(out, o)
	}
	return out
}

// rulesOf returns the rules of the objects in order of precedence, and adds their routes to t.
func (t *routeTable) rulesOf(objects []egress.EgressGateway) (rules []gatewayRule) {
	for _, o := range egress.Resolve(objects) {
		for _, ipv4 := range []bool{true, false} {
			sources := slices.DeleteFunc(slices.Clone(o.Addresses), func(a netip.Addr) bool { return a.Is4() != ipv4 })
			if !o.Accepted() || len(sources) == 0 {
				continue
			}
			route := fmt.Sprintf("sends it through %s as %s", strings.Join(o.Nodes, " or "), phrase.Join(sources, " or ", len(sources)))
			if !slices.Contains(*t, route) {
				*t = append(*t, route)
			}
			routed := slices.DeleteFunc(slices.Clone(o.Routed()), func(p netip.Prefix) bool { return p.Addr().Is4() != ipv4 })
			rules = append(rules, gatewayRule{o, routed, slices.Index(*t, route)})
		}
		rules = append(rules, gatewayRule{o, o.Destinations, routeDropped})
	}
	return rules
}

func (t routeTable) describe(rule gatewayRule) string {
	if rule.route == routeDirect {
		return t[routeDirect]
	}
	return "EgressGateway " + rule.object.Name + " " + t[rule.route]
}

// asPolicies returns policies that deny the traffic whose route has the given bit set, and the rule behind each policy.
func asPolicies(rules []gatewayRule, bit int) (policies []policy.Policy, byName map[policy.Name]gatewayRule) {
	byName = map[policy.Name]gatewayRule{}
	for i, from := range rules {
		rule := policy.Rule{AllPorts: true}
		if from.route>>bit&1 == 1 {
			rule.Action = policy.Deny
		}
		for _, cidr := range from.destinations {
			rule.Peers = append(rule.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: cidr}})
		}
		p := policy.Policy{Tier: policy.Admin, Priority: int32(i), Name: fmt.Sprint(i), Egress: &policy.Rules{rule}}
		// Package manifest returns only valid objects.
		p.Namespaces, _ = metav1.LabelSelectorAsSelector(&from.object.Subject.NamespaceSelector)
		p.Subject, _ = metav1.LabelSelectorAsSelector(&from.object.Subject.PodSelector)
		policies = append(policies, p)
		byName[p.Key()] = from
	}
	return policies, byName
}
