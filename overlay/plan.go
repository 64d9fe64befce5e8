package overlay

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// Plan is the ordered list of steps that changes one Mesh into another.
type Plan struct{ Steps []Step }

// Empty reports whether the plan has no steps.
func (p Plan) Empty() bool { return len(p.Steps) == 0 }

// String returns one line for each step.
func (p Plan) String() string {
	var b strings.Builder
	for _, step := range p.Steps {
		b.WriteString(step.String())
		b.WriteByte('\n')
	}
	return b.String()
}

// Step is a single change to the kernel's mesh state. Only the types in this package implement it.
type Step interface {
	fmt.Stringer
	step()
}

// LaneRef is embedded in a Step to identify the lane (WireGuard device) that it applies to.
type LaneRef struct{ Lane int }

// LaneIndex returns the index of the WireGuard device that the step applies to.
func (r LaneRef) LaneIndex() int { return r.Lane }

func (r LaneRef) String() string { return fmt.Sprintf("lane %d ", r.Lane) }

// Steps that create or configure a WireGuard device.
type (
	CreateDevice struct{ LaneRef }
	SetKey       struct {
		LaneRef
		Key claim.Key // the public key of the private key to install
	}
	SetPort struct {
		LaneRef
		Port uint16
	}
	SetMTU struct {
		LaneRef
		MTU int
	}
	SetUp struct{ LaneRef }
)

// Steps that change addresses, routes and routing rules. SetRoute replaces any route to the same CIDR in the same
// table, even a route through the other WireGuard device.
type (
	AddAddress struct {
		LaneRef
		Addr netip.Addr
	}
	RemoveAddress struct {
		LaneRef
		Addr netip.Addr
	}
	SetRoute    struct{ Route Route }
	RemoveRoute struct {
		LaneRef
		CIDR  netip.Prefix
		Table int
	}
	AddFallback       struct{ Fallback }
	RemoveFallback    struct{ Fallback }
	AddRule           struct{ Rule Rule }
	RemoveRule        struct{ Rule Rule }
	AddUnreachable    struct{ CIDR netip.Prefix }
	RemoveUnreachable struct{ CIDR netip.Prefix }
)

// SetPeer adds or updates a WireGuard peer. PresharedKey is set only for a new peer. AddAllowedIPs lists the allowed
// IPs to add: the peer keeps its existing allowed IPs, and WireGuard removes the added ones from any other peer. A zero
// Endpoint or nil Keepalive leaves the current value unchanged. Whenever Endpoint is set, Keepalive is set too.
type SetPeer struct {
	LaneRef
	Name          string
	Key           claim.Key
	New           bool
	Endpoint      netip.AddrPort
	Keepalive     *time.Duration
	PresharedKey  PresharedKey
	AddAllowedIPs []netip.Prefix
}

// RemoveAllowedIPs removes allowed IPs from whichever peer has them.
type RemoveAllowedIPs struct {
	LaneRef
	CIDRs []netip.Prefix
}

// RemovePeer removes a WireGuard peer and its allowed IPs.
type RemovePeer struct {
	LaneRef
	Key claim.Key
}

func (CreateDevice) step()      {}
func (SetKey) step()            {}
func (SetPort) step()           {}
func (SetMTU) step()            {}
func (SetUp) step()             {}
func (AddAddress) step()        {}
func (RemoveAddress) step()     {}
func (SetRoute) step()          {}
func (RemoveRoute) step()       {}
func (AddUnreachable) step()    {}
func (RemoveUnreachable) step() {}
func (AddFallback) step()       {}
func (RemoveFallback) step()    {}
func (AddRule) step()           {}
func (RemoveRule) step()        {}
func (SetPeer) step()           {}
func (RemoveAllowedIPs) step()  {}
func (RemovePeer) step()        {}

func (d CreateDevice) String() string { return d.LaneRef.String() + "device create" }
func (s SetKey) String() string       { return s.LaneRef.String() + "device key " + s.Key.String() }
func (s SetPort) String() string      { return fmt.Sprintf("%sdevice port %d", s.LaneRef, s.Port) }
func (s SetMTU) String() string       { return fmt.Sprintf("%sdevice mtu %d", s.LaneRef, s.MTU) }
func (s SetUp) String() string        { return s.LaneRef.String() + "device up" }
func (a AddAddress) String() string   { return a.LaneRef.String() + "address add " + a.Addr.String() }
func (a RemoveAddress) String() string {
	return a.LaneRef.String() + "address remove " + a.Addr.String()
}
func (r RemoveRoute) String() string {
	return r.LaneRef.String() + "route remove " + r.CIDR.String() + tableSuffix(r.Table)
}
func (u AddUnreachable) String() string {
	return "unreachable add " + u.CIDR.String()
}
func (u RemoveUnreachable) String() string {
	return "unreachable remove " + u.CIDR.String()
}
func (p RemovePeer) String() string { return p.LaneRef.String() + "peer remove " + p.Key.String() }

func (s SetRoute) String() string {
	src := "none"
	if s.Route.Src.IsValid() {
		src = s.Route.Src.String()
	}
	return fmt.Sprintf("%sroute set %s src %s mtu %d", LaneRef{s.Route.Lane}, s.Route.CIDR, src, s.Route.MTU) + tableSuffix(s.Route.Table)
}

func (f AddFallback) String() string { return "fallback add " + f.CIDR.String() + tableSuffix(f.Table) }
func (f RemoveFallback) String() string {
	return "fallback remove " + f.CIDR.String() + tableSuffix(f.Table)
}
func (r AddRule) String() string    { return "rule add " + r.Rule.String() }
func (r RemoveRule) String() string { return "rule remove " + r.Rule.String() }

func tableSuffix(table int) string {
	if table == 0 {
		return ""
	}
	return fmt.Sprint(" table ", table)
}

func (s SetPeer) String() string {
	var b strings.Builder
	verb := "update"
	if s.New {
		verb = "add"
	}
	fmt.Fprintf(&b, "%speer %s %s %s", s.LaneRef, verb, s.Key, s.Name)
	if s.Endpoint.IsValid() {
		fmt.Fprintf(&b, " endpoint %s", s.Endpoint)
	}
	if s.Keepalive != nil {
		fmt.Fprintf(&b, " keepalive %s", *s.Keepalive)
	}
	if !s.PresharedKey.IsZero() {
		b.WriteString(" preshared key")
	}
	for _, cidr := range s.AddAllowedIPs {
		fmt.Fprintf(&b, " +%s", cidr)
	}
	return b.String()
}

func (a RemoveAllowedIPs) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%sallowed drop", a.LaneRef)
	for _, cidr := range a.CIDRs {
		fmt.Fprintf(&b, " %s", cidr)
	}
	return b.String()
}
