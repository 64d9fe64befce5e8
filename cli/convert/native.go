package convert

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// widenedNativePolicies returns the NetworkPolicies that allow more under Kith than under Cilium, with their findings.
// In Cilium, an ipBlock matches neither pods nor nodes. The policies are not converted, because they stay in the
// cluster under their own names.
func (o Options) widenedNativePolicies(all []*inputObject) (widened []*inputObject) {
	for _, s := range all {
		spec := s.root().lookup("spec")
		types := spec.lookup("policyTypes").scalarTexts()
		for _, d := range bothDirections() {
			if len(types) > 0 && !slices.ContainsFunc(types, func(t string) bool { return strings.EqualFold(t, d.String()) }) {
				continue
			}
			for _, rule := range spec.lookup(d.String()).items() {
				for _, peer := range rule.lookup(peerKey(d)).items() {
					o.checkIPBlock(peer.lookup("ipBlock"))
				}
			}
		}
		if s.Status != Exact {
			widened = append(widened, s)
		}
	}
	return widened
}

// checkIPBlock reports an ipBlock that contains IPs of pods or nodes.
func (o Options) checkIPBlock(block field) {
	const difference = "matches no pod or node under Cilium, but under Kith it allows "
	if !block.present() {
		return
	}
	peers := ipBlockPeers(parseNetworks(block.lookup("cidr")), parseNetworks(block.lookup("except").items()...))
	if len(o.Pods) == 0 || len(o.Nodes) == 0 {
		block.widen(IPBlocks, difference+"those in its range, which is checked only with --pod-cidr and --node-cidr")
		return
	}
	remaining := expandExcepts(peers)
	var gained []string
	for _, cidr := range slices.Concat(o.Pods, o.Nodes) {
		if slices.ContainsFunc(remaining, func(p policy.Peer) bool { return p.Block.CIDR.Overlaps(cidr) }) {
			gained = append(gained, narrower(cidr, peers[0].Block.CIDR).String())
		}
	}
	if len(gained) > 0 {
		block.widen(IPBlocks, fmt.Sprintf("%sthose in %s, unless you exclude them", difference, strings.Join(gained, ", ")))
	}
}

// narrower returns the intersection of two CIDRs that overlap.
func narrower(a, b netip.Prefix) netip.Prefix {
	if a.Bits() > b.Bits() {
		return a
	}
	return b
}
