package hosttrace

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// Gateways provides the state of egress gateways that the checks need.
type Gateways struct {
	// UseOf returns how traffic from a pod to a destination leaves, or nil if no EgressGateway applies to it.
	UseOf func(ctx context.Context, pod, destination netip.Addr) (*agentapi.EgressPath, error)
	// WithTable calls its argument with the kernel's nftables table.
	WithTable func(func(sim.Table) error) error
	Mark      uint32 // selects the routes to gateways
}

// inspectGateway adds the checks for a flow that an EgressGateway selects, on the pod's node or on the gateway. It
// reports whether it has done so.
func (n Node) inspectGateway(ctx context.Context, f agentapi.Flow, from endpoint, trace *agentapi.NodeTrace) bool {
	if n.Gateways.UseOf == nil || from.location != localPod && from.location != remotePodCIDR {
		return false
	}
	use, err := n.Gateways.UseOf(ctx, f.Source, f.Destination)
	if err != nil {
		trace.Checks = append(trace.Checks, newCheck(agentapi.CheckRoute, agentapi.CheckUnknown, "egress gateways were not checked: %v", err))
	}
	if trace.EgressGateway = use; use == nil {
		return false
	}
	network := n.Network()
	c := netwalk.Connection{Protocol: f.Protocol, Source: f.Source, Dialed: f.Dialed(), Target: netip.AddrPortFrom(f.Destination, f.Port), Client: from.netwalkSide()}
	if from.location == localPod {
		trace.Checks = append(trace.Checks, n.checkClient(ctx, from.pod, c))
	}
	// The gateway is not pinged here. It may ignore pings, and Failure already says whether it responds.
	if use.Failure != "" {
		trace.Checks = append(trace.Checks, newCheck(agentapi.CheckGateway, agentapi.CheckFailed, "%s", use.Failure))
		return true
	}
	if c.SourceAfterSNAT = use.Source; use.Node != network.Node {
		c.Server.Interfaces, c.Mark = compile.Devices[:], n.Gateways.Mark
		c.SourceAfterSNAT = f.Source
	}
	trace.Checks = append(append(trace.Checks, n.checkGatewayRules(c, from)), n.checkNode(from, endpoint{}, c)...)
	return true
}

// checkGatewayRules verifies that the kernel's table gives the connection's first packet the expected mark and source
// IP.
func (n Node) checkGatewayRules(c netwalk.Connection, from endpoint) agentapi.Check {
	const syn = 2
	packet := sim.Packet{
		In: c.Client.Interfaces[0], Out: compile.Devices[0], Source: c.Source, Destination: c.Target.Addr(), Protocol: c.Protocol, TCPFlags: syn,
		Conn: sim.Conn{State: ruleset.StateNew, ClientIP: c.Source, ServerIP: c.Target.Addr()}, MasqueradeIP: c.Source,
	}
	if c.Target.Port() != 0 {
		packet.Ports = &sim.Ports{Source: nonExemptPort, Destination: c.Target.Port()}
	}
	if from.location == localPod {
		packet.EtherSource = new(ruleset.MAC(from.pod.PodMAC))
	}
	if c.Mark == 0 {
		packet.Out, _ = netwalk.OutgoingInterface(c.Protocol, nonExemptPort, c.Target) // netwalk.Walk reports a missing route
	}
	var got sim.ForwardResult
	switch err := n.Gateways.WithTable(func(t sim.Table) (err error) { got, err = sim.Forward(t, packet); return err }); {
	case err != nil:
		return newCheck(agentapi.CheckGateway, agentapi.CheckUnknown, "cannot read Kith's nftables table: %v", err)
	case got.DroppedBy != "":
		return newCheck(agentapi.CheckGateway, agentapi.CheckFailed, "Kith's nftables table drops it: %s", got.DroppedBy)
	case got.Mark&c.Mark != c.Mark:
		return newCheck(agentapi.CheckGateway, agentapi.CheckFailed, "Kith's nftables table does not route it to the gateway")
	case c.Mark != 0:
		return newCheck(agentapi.CheckGateway, agentapi.CheckPassed, "encrypted to the gateway")
	case got.Source != c.SourceAfterSNAT:
		return newCheck(agentapi.CheckGateway, agentapi.CheckUnknown, "Kith's nftables table gives it the source IP %s, not %s", got.Source, c.SourceAfterSNAT)
	}
	if owner := netwalk.InterfaceOf(got.Source); owner != "" && packet.Out != "" && owner != packet.Out {
		return newCheck(agentapi.CheckGateway, agentapi.CheckUnknown, "%s is on %s, but the packet leaves through %s, so it or its replies may be dropped; "+
			"route the destination through %[2]s, without a rule on the source IP", got.Source, owner, packet.Out)
	}
	return newCheck(agentapi.CheckGateway, agentapi.CheckPassed, "SNAT to %s", got.Source)
}
