package nodefirewall

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
)

// IP protocols without ports that the firewall treats specially.
const (
	protocolICMP   = 1
	protocolIGMP   = 2
	protocolICMPv6 = 58
	protocolVRRP   = 112
)

// Connection is a connection that arrives at a node, outside the mesh. An ICMP connection is a ping.
type Connection struct {
	Client   netip.Addr
	Protocol identity.Protocol
	Dialed   netip.AddrPort // before DNAT
	Server   netip.AddrPort // after DNAT
}

// Decision is the verdict for a Connection.
type Decision struct {
	Allowed bool
	Reason  string
	Object  string // the object whose ingress rule allows the connection, if any
	// ManagementDenied is true if the restriction of the management ports denies the connection.
	ManagementDenied bool
}

// ManagementTier is the tier in the flow record of a ManagementDenied connection. Other records have the tier [Kind].
const ManagementTier = "NodeManagement"

// Filter is the combined effect of the objects that apply to one node.
type Filter struct {
	Network
	Firewalls []NodeFirewall
	// Restricted is true if the management ports are closed to sources that no object lists. It presumes that the node
	// has a running reopen timer.
	Restricted bool
}

// Enforced returns the filter that is in force at the given time, on a node that the objects select. An unconfirmed
// list restricts nothing by itself, but adds to the confirmed ones.
func Enforced(selected []NodeFirewall, n Network, now time.Time) Filter {
	objects := slices.DeleteFunc(slices.Clone(selected), func(o NodeFirewall) bool { return !o.EnforcedAt(now) })
	return Filter{n, objects, slices.ContainsFunc(objects, NodeFirewall.restricts) && !slices.ContainsFunc(objects, NodeFirewall.HasLostList)}
}

// AsWritten returns the filter that would be in force if all objects were enforced and confirmed.
func AsWritten(selected []NodeFirewall, n Network) Filter {
	return Filter{n, selected, slices.ContainsFunc(selected, func(o NodeFirewall) bool { return o.Management.Requested })}
}

// Audited returns the filter whose denials audit mode reports, and whether any object is audited. An expired object is
// left out. Otherwise, an object left over from a trial would hide what a draft denies.
func Audited(selected []NodeFirewall, n Network, now time.Time) (Filter, bool) {
	f := AsWritten(slices.DeleteFunc(slices.Clone(selected), func(o NodeFirewall) bool { return o.Window.Expired(now) }), n)
	return f, slices.ContainsFunc(f.Firewalls, func(o NodeFirewall) bool { return !o.EnforcedAt(now) })
}

// ManagementPorts returns the TCP ports that are open unless the filter is Restricted.
func (f Filter) ManagementPorts() []uint16 {
	ports := append(f.ControlPlanePorts(), SSHPort)
	for _, o := range f.Firewalls {
		_, more := o.Management.withLastConfirmed()
		ports = append(ports, more...)
	}
	return sortedSet(ports)
}

// PublicManagementPorts returns the management ports that every address of an IP family may reach at a node's address.
func (f Filter) PublicManagementPorts() []uint16 {
	f = f.withRules(func(r Rule) bool {
		return r.To == nil || slices.ContainsFunc(f.Nodes, func(node netip.Prefix) bool { return anyContains(r.To, node.Addr()) })
	})
	return slices.DeleteFunc(f.ManagementPorts(), func(port uint16) bool {
		if len(f.AwaitedNodes()) > 0 && slices.Contains(f.ControlPlanePorts(), port) {
			return false
		}
		return !slices.ContainsFunc(ipSet(f.allowedSources(service{protocol: identity.TCP, port: port})).Prefixes(), func(p netip.Prefix) bool { return p.Bits() == 0 })
	})
}

// AwaitedNodes returns the unresponsive nodes behind NAT for which the control plane ports are open to every client. A
// node is not awaited if management.from lists one of its public addresses.
func (f Filter) AwaitedNodes() (names []string) {
	for _, n := range f.UnresponsiveNATNodes {
		if !slices.ContainsFunc(f.Firewalls, func(o NodeFirewall) bool { return slices.ContainsFunc(n.Addresses, o.Management.Admits) }) {
			names = append(names, n.Name)
		}
	}
	return names
}

// Decide is the reference evaluator.
func (f Filter) Decide(c Connection) Decision {
	port, translated := c.Dialed.Port(), c.Dialed != c.Server
	switch {
	case len(f.Firewalls) == 0:
		return Decision{Allowed: true, Reason: "no NodeFirewall is enforced on the node"}
	case f.Contains(c.Client):
		return Decision{Allowed: true, Reason: "NodeFirewalls do not apply to the cluster's own addresses"}
	case !translated && slices.Contains([]identity.Protocol{protocolICMP, protocolICMPv6, protocolIGMP, protocolVRRP}, c.Protocol):
		return Decision{Allowed: true, Reason: "ping, IGMP and VRRP are always allowed"}
	case !translated && c.Protocol == identity.UDP && slices.Contains(f.OpenUDPPorts(), port):
		return Decision{Allowed: true, Reason: "the WireGuard and DHCP ports are always open"}
	}
	if f.aliasesManagementPort(c) {
		if d := f.decideManagement(c.Client, c.Server.Port()); !d.Allowed {
			return d
		}
	}
	for _, o := range f.Firewalls {
		for _, r := range o.Rules {
			if r.matchesPort(c.Protocol, port) && (r.From == nil || anyContains(r.From, c.Client)) && r.matchesDestination(c.Dialed.Addr()) {
				return Decision{Allowed: true, Reason: fmt.Sprintf("rule %d of NodeFirewall %s allows it", r.Index, o.Name), Object: o.Name}
			}
		}
	}
	if c.Protocol == identity.TCP && slices.Contains(f.ManagementPorts(), port) && !f.IsPod(c.Server.Addr()) {
		return f.decideManagement(c.Client, port)
	}
	return Decision{Reason: fmt.Sprintf("no rule of NodeFirewall %s allows it", abbreviate(Names(f.Firewalls), ", "))}
}

// DependsOnNAT reports whether the verdict for c may differ from that of Decide, because a NAT in front of the node
// changes the address that a rule's destinations must match.
func (f Filter) DependsOnNAT(c Connection) bool {
	return anyContains(f.NATAddresses, c.Dialed.Addr()) && slices.ContainsFunc(f.Firewalls, func(o NodeFirewall) bool {
		return slices.ContainsFunc(o.Rules, func(r Rule) bool { return r.To != nil && r.matchesPort(c.Protocol, c.Dialed.Port()) })
	})
}

// aliasesManagementPort reports whether DNAT leads c from another port to a node's management port. A rule for port 443
// must not admit a neighbor that routes the ClusterIP of the API server to the node.
func (f Filter) aliasesManagementPort(c Connection) bool {
	ports := f.ManagementPorts()
	return c.Protocol == identity.TCP && anyContains(f.Nodes, c.Server.Addr()) && slices.Contains(ports, c.Server.Port()) && !slices.Contains(ports, c.Dialed.Port())
}

func (f Filter) decideManagement(client netip.Addr, port uint16) Decision {
	toControlPlane := slices.Contains(f.ControlPlanePorts(), port)
	switch i := slices.IndexFunc(f.Firewalls, func(o NodeFirewall) bool { return o.Management.Admits(client) }); {
	case !f.Restricted:
		return Decision{Allowed: true, Reason: "the management ports are open to all"}
	case i >= 0:
		return Decision{Allowed: true, Reason: fmt.Sprintf("management.from of NodeFirewall %s lists the client", f.Firewalls[i].Name)}
	case toControlPlane && anyContains(f.NATAddresses, client):
		return Decision{Allowed: true, Reason: "a node reaches the API server from this address"}
	case toControlPlane && len(f.AwaitedNodes()) > 0:
		return Decision{Allowed: true, Reason: "the API server's ports are open to all while a node behind NAT is missing"}
	}
	return Decision{ManagementDenied: true, Reason: fmt.Sprintf("it is a management port, and management.from of NodeFirewall %s does not list the client", abbreviate(Names(f.Firewalls), ", "))}
}

func (r Rule) matchesDestination(addr netip.Addr) bool { return r.To == nil || anyContains(r.To, addr) }

func (r Rule) matchesPort(protocol identity.Protocol, port uint16) bool {
	return r.Ports == nil || slices.ContainsFunc(r.Ports, func(p PortRange) bool { return p.Protocol == protocol && p.First <= port && port <= p.Last })
}
