package sim

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// withoutRouteGuards hides the base chains of egress gateways, and the guard of the pod range. Their verdicts depend
// on routes, and not on policies.
type withoutRouteGuards struct{ Table }

func (t withoutRouteGuards) Rules(chain string) ([]ruleset.Rule, error) {
	rules, err := t.Table.Rules(chain)
	guardsPodRange := func(r ruleset.Rule) bool { return r.Comment == string(compile.NodeUnknown) }
	return slices.DeleteFunc(slices.Clone(rules), guardsPodRange), err
}

func (t withoutRouteGuards) BaseChains() []ruleset.ChainSpec {
	return slices.DeleteFunc(t.Table.BaseChains(), func(c ruleset.ChainSpec) bool { return strings.HasPrefix(c.Name, ruleset.GatewayChainPrefix) })
}

// ForwardResult is the outcome for a packet that a node routes.
type ForwardResult struct {
	DroppedBy string     // the hook, chain and rule; empty if the packet leaves
	Mark      uint32     // the bits of the mark that the route lookup sees
	Source    netip.Addr // the source IP with which the packet leaves
}

// Forward simulates the prerouting and postrouting hooks for a packet that the node routes from p.In to p.Out. It skips
// the forward hook, and with it the policies.
func Forward(t Table, p Packet) (ForwardResult, error) {
	arriving := p
	arriving.Out = ""
	before, err := EvaluateHook(t, "prerouting", arriving)
	if err != nil || before.Dropped {
		return ForwardResult{DroppedBy: "prerouting " + before.DroppedBy}, err
	}
	after, leaving, err := evalHook(t, "postrouting", p)
	if err != nil || after.Dropped {
		return ForwardResult{DroppedBy: "postrouting " + after.DroppedBy, Mark: before.Mark}, err
	}
	return ForwardResult{Mark: before.Mark, Source: leaving.Source}, nil
}
