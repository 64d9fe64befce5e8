package egress

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/supernet"
)

// Connection is a conntrack entry. Server is the destination after DNAT, and Source is the client's IP after SNAT.
type Connection struct {
	Client, Server, Source netip.Addr
	ClientPort, ServerPort uint16
}

// ConnectionCheck finds the conntrack entries whose SNAT contradicts the current rules. The kernel chooses a
// connection's source IP once, so such a connection would hang, or keep an address that it is no longer entitled to.
type ConnectionCheck struct {
	State
	Gateways     map[string]string // the result of Select
	PodCIDRs     []netip.Prefix    // of this node
	NodeIPs      []netip.Addr      // of all local interfaces
	NoMasquerade []netip.Prefix
	// WasSelected reports whether an object applied to a local pod's connection since the last check, and
	// FormerAddresses holds the addresses that this node served in that time.
	WasSelected     func(pod, destination netip.Addr) bool
	FormerAddresses []netip.Addr
	// FormerPath, if set, returns the gateway and source IP that a local pod's connection had at the last check. The
	// source IP may be unknown. Candidates has the gateways' current addresses.
	FormerPath func(pod, destination netip.Addr) (gateway string, source netip.Addr)
	Candidates map[string]Candidate
	// RebootedGateways has the gateways that have rebooted since the last check, and so have lost their conntrack entries.
	RebootedGateways map[string]bool
	// BeforeSwitch, if set, has the connections that were open when the routes moved to another gateway. Later ones
	// already use the new gateway.
	BeforeSwitch map[Connection]bool
}

// lostRemoteGateway reports whether a local pod's connection went through another node that no longer translates it.
// Its conntrack entry on this node does not show that.
func (check ConnectionCheck) lostRemoteGateway(c Connection) bool {
	if check.FormerPath == nil || c.Source != c.Client {
		return false
	}
	gateway, source := check.FormerPath(c.Client, c.Server)
	if gateway == "" || gateway == check.Node {
		return false
	}
	o, selected := check.ObjectFor(c.Client, c.Server)
	if selected && check.Gateways[o.Name] != gateway && check.BeforeSwitch != nil {
		return check.BeforeSwitch[c]
	}
	if !selected || check.Gateways[o.Name] != gateway || check.RebootedGateways[gateway] {
		return true
	}
	keepsSource := slices.Contains(o.Addresses, source) && slices.Contains(check.Candidates[gateway].Addresses, source)
	return source.IsValid() && !keepsSource
}

// IsStale reports whether the entry must be deleted.
func (check ConnectionCheck) IsStale(c Connection) bool {
	if contains(check.InternalCIDRs, c.Server) || slices.Contains(check.NodeIPs, c.Server) {
		return false
	}
	local := supernet.AnyContains(check.PodCIDRs, c.Client)
	o, selected := check.ObjectFor(c.Client, c.Server)
	switch gateway := check.Gateways[o.Name]; {
	case local && check.lostRemoteGateway(c):
		return true
	case selected && local && o.Accepted() && gateway != "" && gateway != check.Node:
		return c.Source != c.Client
	case selected:
		return !check.Serves(o) || !slices.Contains(o.Addresses, c.Source) || !slices.Contains(check.LocalIPs, c.Source)
	case !local || !check.WasSelected(c.Client, c.Server):
		return false
	case c.Source == c.Client:
		return !supernet.AnyContains(check.NoMasquerade, c.Server)
	}
	return slices.Contains(check.FormerAddresses, c.Source) && !contains(check.InternalCIDRs, c.Source)
}
