package nodefirewall

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// LogGroup is the NFLOG group of the firewall. A packet's log prefix is the [Denial.Chain] that denied it.
const LogGroup = 7956

// OverflowSuffix follows the log prefix of a packet that exceeded the rate limit. Such a packet represents all packets
// over the limit.
const OverflowSuffix = " overflow"

const (
	// repeatSeconds is how long further packets of a logged connection are not logged, so that retransmissions and
	// audited transfers do not exhaust the rate limit.
	repeatSeconds = 10
	// The rate limits of each denial chain, in connections per second. The burst size is burstSeconds times the rate.
	servedLogRate   = 100
	unservedLogRate = 10
	burstSeconds    = 5
)

// Logging selects the optional kernel features that the table uses to log denials.
type Logging struct {
	Enabled bool
}

// Denial is a class of denied packets. Each has its own counter and rate limit, so that a port scan cannot hide the
// clients of a real service.
type Denial struct {
	Target flow.FirewallTarget
	Audit  bool
	Reply  bool
	// Untracked packets have no conntrack entry. They count as unserved on every port, because most are stray segments.
	Untracked bool
	// Reversed packets are not logged, because their conntrack entry has the node as the client.
	Reversed bool
}

// Chain returns the name of the chain that counts the class.
func (d Denial) Chain() string {
	switch {
	case d.Untracked:
		return d.mode() + "_untracked"
	case d.Reversed:
		return d.mode() + "_reversed"
	case d.Reply:
		return d.mode() + "_reply"
	}
	return d.mode() + "_" + string(d.Target)
}

func (d Denial) mode() string {
	if d.Audit {
		return "audit"
	}
	return "deny"
}

// DenialOf is the inverse of [Denial.Chain].
func DenialOf(chain string) (Denial, bool) {
	for _, target := range flow.FirewallTargets() {
		for _, d := range []Denial{
			{Target: target}, {Target: target, Audit: true}, {Target: flow.TargetConnection, Reversed: true},
			{Target: flow.TargetConnection, Reply: true}, {Target: flow.TargetUnserved, Untracked: true},
		} {
			if d.Chain() == chain {
				return d, true
			}
		}
	}
	return Denial{}, false
}

// LoggedSet returns the name of the set that has the recently logged connections of a client's IP family.
func (d Denial) LoggedSet(client netip.Addr) string {
	if client.Is4() {
		return d.loggedSet(families()[0])
	}
	return d.loggedSet(families()[1])
}

func (d Denial) loggedSet(f family) string { return d.mode() + "_logged" + f.suffix }

func loggedKey(f family) []ruleset.Field {
	return []ruleset.Field{f.client, ruleset.OriginalSourcePort, f.dialed, ruleset.OriginalDestinationPort, ruleset.ServerPort}
}

// ParseLoggedKey decodes an element of a [Denial.LoggedSet]. It is the only source of the address before DNAT on a
// kernel that attaches no conntrack entry to NFLOG messages, because a denied connection never enters the conntrack
// table.
func ParseLoggedKey(key string) (client, dialed netip.AddrPort, serverPort uint16) {
	const paddedPort = 4
	b, addrLen := []byte(key), (len(key)-3*paddedPort)/2
	if addrLen != 4 && addrLen != 16 {
		return client, dialed, 0
	}
	endpointAt := func(offset int) netip.AddrPort {
		addr, _ := netip.AddrFromSlice(b[offset:][:addrLen])
		return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(b[offset+addrLen:]))
	}
	return endpointAt(0), endpointAt(addrLen + paddedPort), binary.BigEndian.Uint16(b[len(b)-paddedPort:])
}

// ListeningSet has the protocol and port of the node's listening sockets. It selects the [Denial] of a packet, and
// identifies reversed connections. The agent fills the set, because many kernels lack CONFIG_NFT_SOCKET.
const ListeningSet = "listening_ports"

// ListeningElement returns an element of ListeningSet.
func ListeningElement(protocol uint8, port uint16) ruleset.ElementChange {
	return ruleset.ElementChange{Set: ListeningSet, Key: ruleset.ExactKey(ruleset.ProtocolPart(protocol), ruleset.PortPart(port, port))}
}

// denyServed returns the rules for denied packets that something would have received.
func (c compiler) denyServed(d Denial) []ruleset.Rule {
	open, served := Denial{Target: flow.TargetConnection, Audit: d.Audit}, Denial{Target: flow.TargetServed, Audit: d.Audit}
	return slices.Concat(inState(ruleset.StateEstablished).goTo(c.addDenial(open)), when().goTo(c.addDenial(served)))
}

// denyLocal returns the rules for denied packets to the node itself.
func (c compiler) denyLocal(d Denial) []ruleset.Rule {
	listens := ruleset.Lookup{Fields: []ruleset.Field{ruleset.L4Proto, ruleset.DestinationPort}, Set: ListeningSet}
	c.addDynamicSet(listens.Set, listens.Fields...)
	served := slices.Concat(inState(ruleset.StateEstablished), when(ruleset.HasDNAT{}), when(listens))
	d.Target = flow.TargetUnserved
	return slices.Concat(served.goTo(c.addChain(d.mode()+"_local", c.denyServed(d))), when().goTo(c.addDenial(d)))
}

// addDenial adds the last chain of a denied packet. It does not depend on the objects, so updates keep its counter.
func (c compiler) addDenial(d Denial) string {
	var log []ruleset.Rule
	if c.Logging.Enabled && !d.Reversed {
		log = when().jump(c.addLogging(d))
	}
	if d.Audit {
		return c.addChain(d.Chain(), log, when(ruleset.Counter{}).accept())
	}
	return c.addChain(d.Chain(), log, when().then(ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop}))
}

func (c compiler) addLogging(d Denial) string {
	log := func(prefix string, rate uint32) []ruleset.Rule {
		return when().then(ruleset.Log{Prefix: prefix, PerSecond: rate, Burst: burstSeconds * rate, Group: LogGroup})
	}
	if d.Target == flow.TargetUnserved {
		return c.addChain("log_"+d.Chain(), log(d.Chain(), unservedLogRate))
	}
	var skipRepeats, remember []ruleset.Rule
	for _, f := range families() {
		c.addDynamicSet(d.loggedSet(f), loggedKey(f)...)
		for _, p := range portProtocols() {
			protocol := ruleset.Protocol{Number: uint8(p)} // the nft tool needs it to parse a conntrack port
			skipRepeats = append(skipRepeats, when(protocol, ruleset.Lookup{Fields: loggedKey(f), Set: d.loggedSet(f)}).returnFromChain()...)
			remember = append(remember, when(protocol).then(ruleset.Update{Fields: loggedKey(f), Set: d.loggedSet(f), Seconds: repeatSeconds})...)
		}
	}
	overflow := c.addChain("overflow_"+d.Chain(), log(d.Chain()+OverflowSuffix, 1))
	// The set is updated before the packet is logged, so that the agent finds the element. The log rule's own rate
	// limit is twice as high as the overflow rule's, so it is never reached.
	return c.addChain("log_"+d.Chain(), skipRepeats,
		when(ruleset.OverRate{PerSecond: servedLogRate, Burst: burstSeconds * servedLogRate}).goTo(overflow), remember, log(d.Chain(), 2*servedLogRate))
}
