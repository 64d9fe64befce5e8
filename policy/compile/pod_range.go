package compile

import (
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// addUnknownNodeRules drops packets for the part of the pod range that no known Node has. A Node may join while the
// agent is stopped, and its pod CIDR then has no route into the tunnel. The rules do not reject, because the agent may
// only be late. Replies pass, so that a host in that range can still connect to the node.
func (r *exceptionRules) addUnknownNodeRules(f ipFamily) {
	list, ok := r.acquirePrefixList(f, r.writer.current.PodRanges)
	if !ok {
		return
	}
	for _, isNoReply := range []ruleset.Expr{
		ruleset.Direction{Of: ruleset.Original},
		ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked},
	} {
		r.outsideMesh = append(r.outsideMesh, rule.Drop(base.NodeUnknown,
			rule.InSet(list, f.destination), rule.NotInSet(f.destination, f.clusterSet), isNoReply))
	}
}
