package compile

import (
	"net/netip"

	"github.com/kithnet/kith/policy/ruleset"
)

// canUseFastPath reports whether the pod's established connections may skip policy evaluation. That is safe only if
// their verdicts cannot change without a table update, which rules out scheduled policies (verdicts depend on the time)
// and FQDN rules (verdicts depend on DNS responses, and each packet must refresh a set element's timeout; see
// domainRule).
func (a *attachmentState) canUseFastPath() bool {
	return !a.hasSchedule() && !a.hasDomainRules()
}

// updateFastPathExclusions fills the sets of pod IPs that must not use the fast path. It must run after the policy
// chains are rebuilt, because rebuilding may add or remove FQDN rules.
func (m *attachmentManager) updateFastPathExclusions() {
	var addresses []netip.Addr
	if len(m.chains.setFiller.domainChains.domainRefs)+len(m.policies.schedule.windows) > 0 {
		for _, a := range m.byInterface {
			if !a.canUseFastPath() {
				addresses = append(addresses, a.Addresses...)
			}
		}
	}
	m.desired.fillAddressSets(ruleset.SetPerPacket4, ruleset.SetPerPacket6, addresses)
}
