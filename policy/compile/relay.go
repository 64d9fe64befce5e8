package compile

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains for packets to relay addresses, in the prerouting and the postrouting hook.
const (
	chainRelayIn  = "relay_in"
	chainRelayOut = "relay_out"
)

// putRelayRules accepts packets for relay addresses only if they are WireGuard packets between two relay addresses
// inside the mesh. It deletes its chains if the cluster has no hub.
//
// The guards' shortcuts would accept packets for relay addresses, so the check must precede the shortcuts. Every packet
// pays for it, and it is therefore one comparison per hook.
func (r *exceptionRules) putRelayRules() {
	desired, relays := r.writer.desired, r.writer.current.Exceptions.Relay.Masked()
	if !relays.IsValid() {
		desired.deleteChain(chainRelayIn)
		desired.deleteChain(chainRelayOut)
		return
	}
	fromRelay := ruleset.InPrefix{Field: ruleset.IPSource, Prefix: relays}
	toRelay := ruleset.InPrefix{Field: ruleset.IPDestination, Prefix: relays}
	var in, out []ruleset.Rule
	for _, device := range Devices {
		in = append(in, rule.Accept(rule.InInterface(device), fromRelay, rule.InSet(ruleset.SetWireGuardPorts, ruleset.L4Proto, ruleset.DestinationPort)))
		out = append(out, rule.Accept(rule.OutInterface(device), fromRelay, ruleset.Protocol{Number: uint8(identity.UDP)}))
	}
	dropOthers := rule.Goto(base.ChainFromMesh)
	desired.putChain(rule.RegularChain(chainRelayIn, append(in, dropOthers)))
	desired.putChain(rule.RegularChain(chainRelayOut, append(out, dropOthers)))
	// The node's own ICMP errors about relayed packets use the loopback interface.
	r.add("prerouting", rule.Goto(chainRelayIn, toRelay, ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}))
	r.add("postrouting", rule.Goto(chainRelayOut, toRelay, ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: "lo"}))
	r.add(base.ChainMeshNAT, rule.Accept(toRelay))
	r.add(base.ChainMeshOnly, rule.Return(fromRelay))
}
