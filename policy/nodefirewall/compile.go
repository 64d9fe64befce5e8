package nodefirewall

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// Table is the name of the firewall's nftables table, in the inet family. It is separate from the policies' table, so
// that neither waits for the other at startup, and a change in one does not suspend the other's fast path.
const Table = "kith_firewall"

// ReopenTimerSet holds the reopen timer: one element with a timeout, without which the management ports are open.
const ReopenTimerSet = "management_lease"

// ReopenTimerElement returns the element of ReopenTimerSet.
func ReopenTimerElement() ruleset.ElementChange {
	return ruleset.ElementChange{Set: ReopenTimerSet, Key: ruleset.ExactKey(ruleset.ProtocolPart(uint8(identity.TCP)))}
}

const (
	// The base chains run after DNAT, and before the policies at 0, so that denied packets use up none of a pod's rate
	// limits or flow records. Audit chains see only what the enforced ones have accepted.
	enforcePriority = -5
	auditPriority   = -4
	// maxTransitions is how many starts and ends of enforcement windows the kernel follows without the agent.
	maxTransitions = 16
)

// Input is what a node's table is compiled from.
type Input struct {
	Firewalls []NodeFirewall // those that select the node
	Network   Network
	Logging   Logging
	Now       time.Time
}

// Compile returns the contents of [Table]. The result is empty if the node needs no table.
func Compile(in Input) ruleset.Ruleset {
	c := compiler{in, tableBuilder{ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}}}
	if slices.ContainsFunc(in.Firewalls, func(o NodeFirewall) bool { return !o.Audit && !o.Window.Expired(in.Now) }) {
		c.addEnforcement()
	}
	if f, audited := Audited(in.Firewalls, in.Network, in.Now); audited {
		c.addAudit(f)
	}
	return c.Ruleset
}

// compiler builds the table. A chain that evaluates objects accepts what they allow, and returns otherwise.
//
// The main chains and sets are:
//   - decide accepts the cluster's addresses, what the objects allow, and what is always allowed.
//   - decide_objects selects the enforced objects by the clock.
//   - allow_HASH has the rules of one object.
//   - deny_TARGET and audit_TARGET count a denied packet by its flow.FirewallTarget.
//   - The sets cluster4_HASH and cluster6_HASH have the cluster's verified addresses and pod CIDRs.
type compiler struct {
	Input
	tableBuilder
}

// packetView selects the fields by which rules identify a connection.
type packetView struct {
	client, dialed   func(family) ruleset.Field
	clientPort, port ruleset.Field
}

// conntrackView identifies a connection by its client and its port before DNAT, as conntrack has them. Both directions
// therefore get the same verdict.
func conntrackView() packetView {
	return packetView{func(f family) ruleset.Field { return f.client }, func(f family) ruleset.Field { return f.dialed }, ruleset.OriginalSourcePort, ruleset.OriginalDestinationPort}
}

// headerView identifies a connection by the packet's headers. It is for received packets without a conntrack entry, to
// which no DNAT applies.
func headerView() packetView {
	return packetView{func(f family) ruleset.Field { return f.source }, func(f family) ruleset.Field { return f.destination }, ruleset.SourcePort, ruleset.DestinationPort}
}

// replyHeaderView is like headerView, but for packets that the node sends to a client.
func replyHeaderView() packetView {
	v := headerView()
	return packetView{v.dialed, v.client, v.port, v.clientPort}
}

// viaUnderlay matches if the interface is neither loopback, nor a pod's veth, nor a WireGuard device of the mesh.
func viaUnderlay(field ruleset.Field) match {
	return when(ruleset.Interface{Field: field, Op: ruleset.NotEqual, Name: "kith*"}, ruleset.Interface{Field: field, Op: ruleset.NotEqual, Name: "lo"})
}

func inDirection(d ruleset.CTDirection) match { return when(ruleset.Direction{Of: d}) }
func inState(s ruleset.CTState) match         { return when(ruleset.State{States: s}) }

func (c compiler) addBaseChain(name, hook string, priority int32, rules ...[]ruleset.Rule) {
	c.Chains[c.addChain(name, rules...)].Hook = &ruleset.Hook{Type: "filter", Name: hook, Priority: priority}
}

// addEnforcement adds the chains that drop packets. They evaluate replies too, so that a stricter rule stops both
// directions of an open connection. Forwarded traffic without NAT, such as that of a VM on a bridge, is not filtered.
func (c compiler) addEnforcement() {
	const noEntry = ruleset.StateInvalid | ruleset.StateUntracked
	c.addDynamicSet(ReopenTimerSet, ruleset.L4Proto)
	decide := when().jump(c.addDecision("decide", conntrackView(), c.scheduledFilters(conntrackView())))
	decideByHeaders := when().jump(c.addDecision("decide_untracked", headerView(), c.scheduledFilters(headerView())))
	untracked := c.addChain("untracked",
		decideByHeaders, when().goTo(c.addDenial(Denial{Target: flow.TargetUnserved, Untracked: true})))
	reversed := c.addChain("reversed_to_node", when(ruleset.SYNFlag{}).accept(), decideByHeaders, c.denyReversed())
	c.addBaseChain("input", "input", enforcePriority, c.wireGuardShortcuts(ruleset.DestinationPort), viaUnderlay(ruleset.InInterface).goTo(c.addChain("to_node",
		inDirection(ruleset.Reply).goTo(c.addChain("reply_to_node", c.isReversed(headerView()).goTo(reversed))),
		inState(ruleset.StateNew|noEntry).jump(c.addChain("new_to_node",
			c.forgetOnSYN(outboundSet, headerView()), // the SYN is invalid while conntrack has the closed outbound connection
			inState(noEntry).goTo(untracked))),
		decide, c.denyLocal(Denial{}))))

	toClient := c.addChain("to_client", decide, c.remember(deniedReplySet, deniedReplySeconds).then(),
		when().goTo(c.addDenial(Denial{Target: flow.TargetConnection, Reply: true})))
	sent := c.addChain("to_underlay", inDirection(ruleset.Reply).goTo(toClient), when().goTo(c.addFromNode()))
	c.addBaseChain("output", "output", enforcePriority, c.wireGuardShortcuts(ruleset.SourcePort), viaUnderlay(ruleset.OutInterface).goTo(sent))

	// The forward chain has only two rules, because all traffic between pods passes it.
	toBackend := c.addChain("to_backend", decide, c.denyServed(Denial{}))
	request := c.addChain("forwarded_request", when(ruleset.HasDNAT{}).goTo(toBackend), c.toTunneledNode("to_peer", toBackend))
	c.addBaseChain("forward", "forward", enforcePriority, fromClient().goTo(request),
		inDirection(ruleset.Reply).and(viaUnderlay(ruleset.OutInterface)).goTo(c.addForwardedReply(toClient)))
}

// addForwardedReply adds the chain that leads to toClient from a Service's backend or a tunneled node.
func (c compiler) addForwardedReply(toClient string) string {
	// IPVS changes the server in the conntrack entry without setting the DNAT status. A rule cannot compare two fields,
	// so it stores the pair (server, server) and looks for (dialed, server). A full set ends the rule.
	var viaIPVS match
	for _, f := range families() {
		store := ruleset.Update{Fields: []ruleset.Field{f.server, f.server}, Set: "same_address" + f.suffix, Seconds: 10}
		differs := ruleset.Lookup{Fields: []ruleset.Field{f.dialed, f.server}, Op: ruleset.NotEqual, Set: store.Set}
		c.addDynamicSet(store.Set, store.Fields...)
		viaIPVS = append(viaIPVS, when(store, differs)...)
	}
	return c.addChain("forwarded_reply",
		when(ruleset.HasDNAT{}).goTo(toClient),
		c.addressIn("pods", conntrackView().dialed, c.Network.PodCIDRs).returnFromChain(),
		when(ruleset.Interface{Field: ruleset.InInterface, Name: "kith*"}).goTo(toClient),
		viaIPVS.goTo(toClient))
}

// wireGuardShortcuts accepts the packets of WireGuard's ports, which no object can deny. They carry all pod traffic
// between nodes.
func (c compiler) wireGuardShortcuts(localPort ruleset.Field) (rules []ruleset.Rule) {
	for _, port := range []uint16{c.Network.WireGuardPort, c.Network.WireGuardPort + 1} {
		rules = append(rules, ruleset.Rule{Comment: ruleset.ShortcutComment, Exprs: []ruleset.Expr{
			ruleset.Protocol{Number: uint8(identity.UDP)}, ruleset.PortIs{Field: localPort, Number: port}, ruleset.NoDNAT{},
			ruleset.Verdict{Kind: ruleset.Accept},
		}})
	}
	return rules
}

func fromClient() match { return viaUnderlay(ruleset.InInterface).and(inDirection(ruleset.Original)) }

// toTunneledNode sends to a chain what an outside host routes through this node's tunnel to another node. The tunnel
// gives such a connection this node's IP, so the other node's firewall would admit it.
func (c compiler) toTunneledNode(name, chain string) []ruleset.Rule {
	return fromClient().and(when(ruleset.Interface{Field: ruleset.OutInterface, Name: "kith*"})).goTo(c.addChain(name,
		c.addressIn("pods", serverAddress, c.Network.PodCIDRs).returnFromChain(), when().goTo(chain)))
}

// addAudit adds the chains that count and log what f would deny.
func (c compiler) addAudit(f Filter) {
	decide := when().jump(c.addDecision("audit_decide", conntrackView(), when().goTo(c.addFilter(f, conntrackView(), nil))))
	c.addBaseChain("audit_input", "input", auditPriority, fromClient().goTo(c.addChain("audit_to_node", decide, c.denyLocal(Denial{Audit: true}))))
	toBackend := c.addChain("audit_to_backend", decide, c.denyServed(Denial{Audit: true}))
	c.addBaseChain("audit_forward", "forward", auditPriority,
		slices.Concat(when(ruleset.HasDNAT{}).and(fromClient()).goTo(toBackend), c.toTunneledNode("audit_to_peer", toBackend)))
}

// addDecision adds a chain that accepts what no object can deny, and what the given rules accept.
func (c compiler) addDecision(name string, v packetView, filters []ruleset.Rule) string {
	return c.addChain(name,
		c.addressIn("cluster", v.client, slices.Concat(c.Network.Nodes, c.Network.PodCIDRs)).accept(),
		c.fromProvedAddress(v).accept(),
		when().jump(c.addChain(name+"_objects", filters)),
		inState(ruleset.StateRelated).accept(),
		when(ruleset.HasDNAT{}).returnFromChain(),
		c.portIn(v.port, singlePorts(identity.UDP, c.Network.OpenUDPPorts())).accept(),
		when().goTo(c.addChain("control_protocols", controlProtocols().accept())))
}

// provedSet, followed by a family's suffix, names the set of Network.ProvedAddresses. The name is fixed, so that the
// next agent finds the set.
const provedSet = "proved"

func (c compiler) fromProvedAddress(v packetView) (m match) {
	for _, f := range families() {
		set := &ruleset.Set{SetSpec: ruleset.SetSpec{Name: provedSet + f.suffix, Key: []ruleset.Type{f.source.Type()}}, Elements: map[ruleset.Key]ruleset.Value{}}
		for _, addr := range c.Network.ProvedAddresses {
			if addr.BitLen() == f.bits {
				set.Elements[ruleset.ExactKey(ruleset.AddrPart(addr))] = ruleset.Value{}
			}
		}
		if len(set.Elements) > 0 {
			c.Sets[set.Name] = set
			m = append(m, when(ruleset.Lookup{Fields: []ruleset.Field{v.client(f)}, Set: set.Name})...)
		}
	}
	return m
}

// IsProvedIn reports whether a result of Compile has addr as one of Network.ProvedAddresses.
func IsProvedIn(table ruleset.Ruleset, addr netip.Addr) (found bool) {
	if set := table.Sets[provedSet+families()[addr.BitLen()/128].suffix]; set != nil {
		_, found = set.Elements[ruleset.ExactKey(ruleset.AddrPart(addr))]
	}
	return found
}

// controlProtocols matches what a host needs to stay on its network, and ping.
func controlProtocols() match {
	m := match{{ruleset.Protocol{Number: protocolIGMP}}, {ruleset.Protocol{Number: protocolVRRP}}}
	for _, echo := range []uint8{8, 0} {
		m = append(m, when(ruleset.ICMPType{Protocol: protocolICMP, Type: echo})...)
	}
	// Echo is 128 and 129, MLD 130 to 132 and 143, and neighbor discovery 133 to 136 (RFC 4890, section 4.4.1).
	for _, kind := range []uint8{128, 129, 130, 131, 132, 133, 134, 135, 136, 143} {
		m = append(m, when(ruleset.ICMPType{Protocol: protocolICMPv6, Type: kind})...)
	}
	return m
}

// scheduledFilters returns the rules that select the enforced objects by the node's clock.
func (c compiler) scheduledFilters(v packetView) (rules []ruleset.Rule) {
	timerExpired := when(ruleset.Lookup{Fields: []ruleset.Field{ruleset.L4Proto}, Op: ruleset.NotEqual, Set: ReopenTimerSet})
	filterAt := func(t time.Time) string { return c.addFilter(Enforced(c.Firewalls, c.Network, t), v, timerExpired) }
	start, transitions := c.Now, Transitions(c.Firewalls, c.Now)
	for _, end := range transitions[:min(len(transitions), maxTransitions)] {
		rules = append(rules, when(ruleset.TimeBefore{Second: end.Unix()}).goTo(filterAt(start))...)
		start = end
	}
	return append(rules, when().goTo(filterAt(start))...)
}

// addFilter adds the chain for f. reopened matches while a restriction of the management ports is lifted.
func (c compiler) addFilter(f Filter, v packetView, reopened match) string {
	if len(f.Firewalls) == 0 {
		return c.addChain("unfiltered", when().accept())
	}
	var rules []ruleset.Rule
	for _, o := range f.Firewalls {
		rules = append(rules, when().jump(c.addObject(o, v))...)
	}
	management := c.addHashedChain("management",
		c.addressIn("pods", serverAddress, f.PodCIDRs).returnFromChain(),
		c.managementClients(f, v, reopened).accept())
	ports := singlePorts(identity.TCP, f.ManagementPorts())
	filter := c.addHashedChain("filter", rules, c.portIn(v.port, ports).goTo(management))
	if !f.Restricted || v.port != conntrackView().port {
		return filter
	}
	// The restriction also applies if DNAT leads from another port to a management port. See
	// Filter.aliasesManagementPort.
	alias := c.addHashedChain("alias", slices.Concat(c.portIn(v.port, ports), c.managementClients(f, packetView{v.client, v.dialed, v.clientPort, ruleset.ServerPort}, reopened)).goTo(filter))
	toManagement := when(ruleset.HasDNAT{}).and(c.portIn(ruleset.ServerPort, ports)).and(c.addressIn("nodes", serverAddress, f.Nodes))
	return c.addHashedChain("restricted", toManagement.goTo(alias), when().goTo(filter))
}

func serverAddress(f family) ruleset.Field { return f.server }

func (c compiler) managementClients(f Filter, v packetView, reopened match) match {
	if !f.Restricted {
		return when()
	}
	nodes := when()
	if len(f.AwaitedNodes()) == 0 {
		nodes = c.addressIn("nat", v.client, f.NATAddresses)
	}
	if len(nodes) > 0 {
		nodes = c.portIn(v.port, singlePorts(identity.TCP, f.ControlPlanePorts())).and(nodes)
	}
	return slices.Concat(reopened, c.addressIn("net", v.client, f.managementSources()), nodes)
}

func (c compiler) addObject(o NodeFirewall, v packetView) string {
	var rules []ruleset.Rule
	for _, r := range o.Rules {
		m := when()
		if r.Ports != nil {
			m = c.portIn(v.port, r.Ports)
		}
		for _, accept := range m.and(c.addressesOf(r, v)).accept() {
			accept.Comment = fmt.Sprintf("%.100s rule %d", o.Name, r.Index)
			rules = append(rules, accept)
		}
	}
	return c.addHashedChain("allow", rules)
}

// addressesOf matches the clients and destinations of a rule.
func (c compiler) addressesOf(r Rule, v packetView) (m match) {
	switch {
	case r.From == nil && r.To == nil:
		return when()
	case r.To == nil:
		return c.addressIn("net", v.client, r.From)
	case r.From == nil:
		return c.addressIn("net", v.dialed, r.To)
	}
	for _, f := range families() {
		if from, to := f.only(r.From), f.only(r.To); len(from) > 0 && len(to) > 0 {
			m = append(m, c.addressIn("net", v.client, from).and(c.addressIn("net", v.dialed, to))...)
		}
	}
	return m
}
