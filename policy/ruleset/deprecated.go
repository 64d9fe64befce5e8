package ruleset

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
)

// HeldFor is ActiveFor in nft's syntax.
//
// Deprecated: Use ActiveFor.
const HeldFor = "1h"

// The maps of the Baseline tier in tables of earlier releases.
//
// Deprecated: MapAdminEgress4 and the related maps lead to both tiers.
const (
	MapBaselineEgress4    = "baselineegress4"
	MapBaselineEgress6    = "baselineegress6"
	MapBaselineUntracked4 = "baselineuntracked4"
	MapBaselineUntracked6 = "baselineuntracked6"
)

// VethPrefix begins the name of every pod's veth.
//
// Deprecated: Use compile.VethPrefix.
const VethPrefix = "kith-"

// Devices are the mesh's interfaces.
//
// Deprecated: Use compile.Devices.
var Devices = [...]string{"kith0", "kith1"}

// Told returns the element that lets a pod reach an address of a domain.
//
// Deprecated: Use compile.Compiler.Lessons.
func Told(d policy.Domain, pod, address netip.Addr) ElementChange {
	kind := SetDNS4
	if address.Is6() {
		kind = SetDNS6
	}
	return ElementChange{Set: DomainSet(kind, d), Key: ExactKey(AddrPart(pod), AddrPart(address))}
}
