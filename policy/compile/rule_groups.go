package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxExpandedPorts is the largest number of ports for which a rule gets one element per peer and port. With more ports,
// peers and ports go into separate sets, so that the number of elements is their sum and not their product.
const maxExpandedPorts = 4

// groupElement is an element of one of a rule group's sets.
type groupElement struct {
	setSuffix string // suffix of the set's name, such as ruleset.SuffixAnyPort
	key       ruleset.Key
}

// ruleGroup is the compiled form of consecutive policy rules with the same action in one chain. It does not hold the
// set elements for the selected pods: setFiller updates those as pods change.
type ruleGroup struct {
	action            policy.Action
	acceptChain       string        // the chain to which accepted packets go
	policies          []policy.Name // the policies that the rules come from
	setNamePrefix     string        // name prefix of the group's sets
	canonicalRuleText string        // canonical description of the rules; setNamePrefix contains its hash
	matchesAll        bool          // some rule matches every peer and port
	podRules          []podSelectorRule
	podRulesBySet     map[*peerSet][]int // for each peer set, the indexes of the podRules that use it
	namedPortBlocks   []namedPortBlock
	domainRules       []domainRule
	dependsOnNodes    bool // the group must be rebuilt when node IPs or labels change
	setSuffixes       map[string]struct{}
	namedPortsByIP    map[netip.Addr][]groupElement // set elements currently installed for each pod IP's named ports

	addrLists       familyListNames // IP lists for rules without ports
	addrPortLists   familyListNames // IP and port lists for rules with few IP ranges and ports
	anyPeerPortList string          // port list for rules that match any peer; empty if there are none
	nodeDNS         nodeDNSLists
	portClasses     []portClass
	dispatch        *portDispatch  // selects classes by port; nil if they are checked in sequence
	denyChain       *ruleset.Chain // logs and drops denied packets; nil if the rules drop directly
	acquiredLists   []string       // names of the shared lists to release with the group, once per reference taken
}

// portClass combines the rules that have the same ports, when there are too many ports for one set element per peer and
// port. A packet matches if its port is in the class and its peer is in one of the class's sets.
type portClass struct {
	portListName      string // name of the port list; empty if a portDispatch selects the class
	identitySetSuffix string // name suffix of the identity set; empty if no peer selects pods
	classAddrLists    familyListNames
	portRanges        []portRange
}

// podSelectorRule combines the rules that select the same pods.
type podSelectorRule struct {
	peerSets       []*peerSet
	allPorts       bool
	singlePorts    []portRange // ports that get one element per identity
	classSetSuffix string      // name suffix of the identity set of the rule's portClass; empty if it has no class
	portNames      portNameSet // named ports, resolved for each selected identity
	// unknownPodSetSuffix is non-empty only for Deny rules with named ports. A pod without a known identity has no
	// known port names, so such a rule denies it on all ports of the rule's protocols. This field names the identity
	// set of the portClass for those ports.
	unknownPodSetSuffix string
}

// namedPortBlock is an ipBlock rule with named ports. It matches those ports on every pod whose IP is in ranges, which
// is sorted.
type namedPortBlock struct {
	ranges []addrRange
	names  portNameSet
}

// rangesKey encodes IP ranges as a string, for use as a map key.
func rangesKey(ranges []addrRange) string {
	b := make([]byte, 0, 33*len(ranges))
	for _, r := range ranges {
		from, to := r.from.As16(), r.to.As16()
		b = append(append(append(b, byte(r.from.BitLen())), from[:]...), to[:]...)
	}
	return string(b)
}

func (r podSelectorRule) selects(id *identity.Identity) bool {
	return slices.ContainsFunc(r.peerSets, func(s *peerSet) bool { _, ok := s.members[id]; return ok })
}

// elements returns the rule's elements for an identity number, given the ports to which its named ports resolve.
func (r podSelectorRule) elements(number uint32, named []portRange) []groupElement {
	if r.allPorts {
		return []groupElement{{ruleset.SuffixAnyPort, ruleset.ExactKey(ruleset.NumberPart(number))}}
	}
	var elements []groupElement
	if r.classSetSuffix != "" {
		elements = append(elements, groupElement{r.classSetSuffix, ruleset.ExactKey(ruleset.NumberPart(number))})
	}
	for _, p := range slices.Concat(r.singlePorts, named) {
		elements = append(elements, groupElement{ruleset.SuffixPort, ruleset.ExactKey(ruleset.NumberPart(number), ruleset.ProtocolPart(p.protocol), ruleset.PortPart(p.first, p.first))})
	}
	return elements
}

// namedPortElements returns the elements for the named ports of a pod whose IP is in one of the group's ipBlocks.
func (g *ruleGroup) namedPortElements(p podAddress) []groupElement {
	var elements []groupElement
	for _, b := range g.namedPortBlocks {
		if !rangesContain(b.ranges, p.addr) {
			continue
		}
		for _, n := range b.names.resolve(p.identity) {
			k := ruleset.ExactKey(ruleset.AddrPart(p.addr), ruleset.ProtocolPart(n.protocol), ruleset.PortPart(n.first, n.first))
			elements = append(elements, groupElement{byFamily(p.addr, ruleset.SuffixNamedPort4, ruleset.SuffixNamedPort6), k})
		}
	}
	return elements
}

// byFamily returns v4 if a is an IPv4 address, and v6 otherwise.
func byFamily[T any](a netip.Addr, v4, v6 T) T {
	if a.Is4() {
		return v4
	}
	return v6
}

// subchains returns the group's port dispatch chains and its chain for denied packets.
func (g *ruleGroup) subchains() []ruleset.Chain {
	var all []ruleset.Chain
	if g.dispatch != nil {
		all = append(all, g.dispatch.chains...)
	}
	if g.denyChain != nil {
		all = append(all, *g.denyChain)
	}
	return all
}

// selectedIdentities returns the identities that the group's peers select.
func (g *ruleGroup) selectedIdentities() map[*identity.Identity]struct{} {
	out := map[*identity.Identity]struct{}{}
	for _, r := range g.podRules {
		for _, s := range r.peerSets {
			maps.Copy(out, s.members)
		}
	}
	return out
}
