package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// canUseFastPath reports whether a pod's verdicts change only when the table does. Verdicts of scheduled policies
// change with the clock. Verdicts of FQDN rules change with DNS responses, and each packet must renew its connection's
// element (see domainRule).
func (a *attachmentState) canUseFastPath() bool {
	return len(a.switchovers) == 0 && len(a.domains()) == 0
}

// Steady returns the interfaces of the pods whose connections may use the fast path, sorted.
func (c *Compiler) Steady() []string {
	var all []string
	for name, a := range c.attachments.byInterface {
		if len(a.elements) > 0 && a.canUseFastPath() {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return all
}

// recomputePerPacket fills the sets of pod IPs that must not use the fast path. It runs after the chains are rebuilt,
// because their domains may have changed.
func (m *attachmentManager) recomputePerPacket() {
	var addresses []netip.Addr
	if len(m.chains.sets.domainRefs)+len(m.policies.schedule.windows) > 0 {
		for _, a := range m.byInterface {
			if !a.canUseFastPath() {
				addresses = append(addresses, a.Addresses...)
			}
		}
	}
	m.desired.fillAddressSets(ruleset.SetPerPacket4, ruleset.SetPerPacket6, addresses)
}
