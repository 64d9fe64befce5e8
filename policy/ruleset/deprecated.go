package ruleset

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
)

// HeldFor is the timeout ActiveFor in nft syntax.
//
// Deprecated: Use ActiveFor.
const HeldFor = "1h"

// VethPrefix is the name prefix of the host end of every pod's veth pair.
//
// Deprecated: Use compile.VethPrefix.
const VethPrefix = "kith-"

// Devices are the names of the two WireGuard devices.
//
// Deprecated: Use compile.Devices.
var Devices = [...]string{"kith0", "kith1"}

// Told returns the set element that allows a pod to reach an IP to which the domain resolved.
//
// Deprecated: Use compile.Compiler.Lessons.
func Told(d policy.Domain, pod, address netip.Addr) ElementChange {
	kind := SetDNS4
	if address.Is6() {
		kind = SetDNS6
	}
	return ElementChange{Set: DomainSet(kind, d), Key: ExactKey(AddrPart(pod), AddrPart(address))}
}
