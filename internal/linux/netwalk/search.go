package netwalk

import (
	"bytes"
	"math"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/supernet"
)

// Traffic is the set of new, forwarded connections between two ranges of IPs, with any ports.
type Traffic struct {
	From, To netip.Prefix
	// In and Out are interface names, in which a final * matches any suffix.
	In, Out string
}

// PodRanges merges the pod CIDRs of one IP family into a few ranges, because a search per node would be slow. CIDRs
// with different first bytes stay apart, so that the networks between them are not included.
func PodRanges(cidrs []netip.Prefix, familyAddr netip.Addr) (ranges []netip.Prefix) {
	var byFirstByte [256][]netip.Prefix
	for _, cidr := range cidrs {
		if cidr.Addr().BitLen() == familyAddr.BitLen() {
			first := cidr.Addr().AsSlice()[0]
			byFirstByte[first] = append(byFirstByte[first], cidr)
		}
	}
	for _, group := range byFirstByte {
		if merged := supernet.Of(group, familyAddr); merged.IsValid() {
			ranges = append(ranges, merged)
		}
	}
	return ranges
}

// FindRedirects returns the REDIRECT rules that are known to apply to some of t, whose destination is an IP of the
// node.
func (f *Firewalls) FindRedirects(t Traffic) []Rule {
	s := search{Firewalls: f, wanted: Rule.isRedirect, minCoverage: matchesSome, includesNAT: true, nodeIP: t.To.Addr()}
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// FindDNAT returns the DNAT rules that are known to apply to some of t, except for those that reserve Kith's ports.
func (f *Firewalls) FindDNAT(t Traffic) []Rule {
	s := search{Firewalls: f, minCoverage: matchesSome, includesNAT: true}
	s.wanted = func(r Rule) bool { return r.isDNAT() && !r.chain.reservesPorts() }
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// FindPortForwards returns the DNAT and REDIRECT rules that are known to apply to some of t, whose destination is an IP
// of the node. It may repeat a rule.
func (f *Firewalls) FindPortForwards(t Traffic) []Rule {
	s := search{Firewalls: f, minCoverage: matchesSome, includesNAT: true, nodeIP: t.To.Addr()}
	s.wanted = func(r Rule) bool { return r.isRedirect() || r.isDNAT() && !r.chain.reservesPorts() }
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// FindDrops returns the rules that are known to single out some of t and drop it. An unconditional rule may be a
// default verdict, so it counts only if one of forwardRules leads to it. Those must precede the default verdict of
// their chain.
func (f *Firewalls) FindDrops(t Traffic, forwardRules []Rule) []Rule {
	s := search{Firewalls: f, wanted: f.dropsAllMatches, minCoverage: matchesSome}
	found := s.inHooks(t, unix.NF_INET_PRE_ROUTING, unix.NF_INET_FORWARD, unix.NF_INET_POST_ROUTING)
	s.found, s.omitsUncertain = slices.DeleteFunc(found, Rule.isUnconditional), true
	s.inBaseChain(t, baseChain{hook: unix.NF_INET_FORWARD}, forwardRules)
	return s.found
}

// FindPossibleDrops returns the administrator's rules that might drop any valid packet of t, if a forward chain
// consisted of the given rules.
func (f *Firewalls) FindPossibleDrops(t Traffic, rules []Rule) []Rule {
	s := search{Firewalls: f, minCoverage: matchesUnknown, skipsGenerated: true, coversAnyPacket: true}
	s.wanted = func(r Rule) bool { return f.dropsAllMatches(r) && !r.isolatesLibvirtBridge() }
	s.inBaseChain(t, baseChain{hook: unix.NF_INET_FORWARD}, rules)
	return s.found
}

// coverage tells how much of a Traffic a condition matches. A rule has the lowest coverage of its conditions.
type coverage int

const (
	matchesNone coverage = iota
	matchesUnknown
	matchesSome
	matchesAll
)

// search finds the rules that a Traffic can reach. It evaluates each rule for two packets, which have the lowest and
// the highest value in every field. A condition then compares its constant with the interval between those values.
type search struct {
	*Firewalls
	wanted           func(Rule) bool
	minCoverage      coverage // rules with a lower coverage are ignored
	includesNAT      bool
	skipsGenerated   bool                  // see isGeneratedChain
	coversAnyPacket  bool                  // otherwise, the traffic has only the usual first packet of each connection
	omitsMulticast   bool                  // ends the ranges of IPs before the first multicast address
	ignoresRates     bool                  // the traffic stays below every rate limit
	omitsUncertain   bool                  // omits what a chain does after an ignored rule that may exempt the traffic
	isDone           bool                  // wanted sets it to end the search
	nodeIP           netip.Addr            // the destination, if the traffic ends on the node
	omitsDestination func(netip.Addr) bool // removes single IPs from the traffic; may be nil
	natPass

	base      baseChain
	protocols []uint8 // the common ones, and those that the visited rules name
	low, high walk
	mayReturn map[nftObject]bool // for the chains that have been visited
	found     []Rule             // may repeat a rule
}

func (s *search) inHooks(t Traffic, hooks ...uint32) []Rule {
	for _, hook := range hooks {
		for _, c := range s.kernel.chainsByHook[hook] {
			if s.includesNAT || !c.isNAT {
				s.inBaseChain(t, c, s.rulesOf(c.nftObject))
			}
		}
	}
	return s.found
}

// inBaseChain searches rules, and returns the protocols of which a packet may pass all of them without a verdict.
func (s *search) inBaseChain(t Traffic, c baseChain, rules []Rule) (passing []uint8) {
	low := packet{tuple: tuple{netip.AddrPortFrom(t.From.Addr(), 0), netip.AddrPortFrom(t.To.Addr(), 0)}}
	high := packet{tuple: tuple{s.lastAddrPort(t.From), s.lastAddrPort(t.To)}}
	low.in, high.in = s.linkBounds(t.In)
	low.out, high.out = s.linkBounds(t.Out)
	if s.coversAnyPacket {
		high.phase = phaseResponse // its conntrack state is established
	}
	s.base = c
	s.protocols = []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, unix.IPPROTO_GRE, unix.IPPROTO_ESP, ICMPFor(t.From.Addr())}
	for i := 0; i < len(s.protocols); i++ { // addProtocol extends the list
		s.low, s.high = s.kernel.walkOf(s.protocols[i], low), s.kernel.walkOf(s.protocols[i], high)
		// Some connections use a Service, so one of the packets has passed DNAT.
		s.low.originalTuple.destination = netip.AddrPortFrom(t.To.Addr(), 1)
		for _, end := range []netip.AddrPort{low.source, low.destination, high.source, high.destination} {
			s.assumeAddressType(end.Addr(), unix.RTN_UNICAST)
		}
		s.assumeAddressType(s.nodeIP, unix.RTN_LOCAL)
		s.mayReturn = map[nftObject]bool{}
		if s.inRules(rules) {
			passing = append(passing, s.protocols[i])
		}
	}
	return passing
}

// addProtocol extends the search to the constant of a comparison, if the compared value is the packet's protocol. ICMP
// of the other IP family is not added, because no pod sends it.
func (s *search) addProtocol(value, constant []byte) {
	if !bytes.Equal(value, []byte{s.low.Protocol}) {
		return
	}
	protocol := constant[0]
	isICMP := protocol == unix.IPPROTO_ICMP || protocol == unix.IPPROTO_ICMPV6
	if !isICMP && !slices.Contains(s.protocols, protocol) {
		s.protocols = append(s.protocols, protocol)
	}
}

func (s *search) lastAddrPort(p netip.Prefix) netip.AddrPort {
	last, firstMulticast := netipx.PrefixLastIP(p), netip.AddrFrom16([16]byte{0xff})
	if last.Is4() {
		firstMulticast = netip.AddrFrom4([4]byte{224})
	}
	if s.omitsMulticast && !last.Less(firstMulticast) {
		last = firstMulticast.Prev()
	}
	return netip.AddrPortFrom(last, math.MaxUint16)
}

func (s *search) linkBounds(pattern string) (low, high link) {
	prefix, isWildcard := strings.CutSuffix(pattern, "*")
	low = s.linkOrPlaceholder(prefix)
	high = low
	if isWildcard {
		high.name += strings.Repeat("\xff", unix.IFNAMSIZ)
	}
	return low, high
}

// inChain searches a chain once, and reports whether any packet may return from it.
func (s *search) inChain(chain nftObject) bool {
	if _, visited := s.mayReturn[chain]; !visited {
		s.mayReturn[chain] = true // ends a loop, which chains that were read at different times can form
		if !s.skipsChain(chain.name) {
			s.mayReturn[chain] = s.inRules(s.rulesOf(chain))
		}
	}
	return s.mayReturn[chain]
}

func (s *search) inRules(rules []Rule) (mayReturn bool) {
	certain := math.MaxInt // the number of rules that were found before the first doubt
	defer func() { s.found = s.found[:min(certain, len(s.found))] }()
	for _, r := range rules {
		covered, v := s.match(r)
		if s.isDone {
			return true
		} else if covered < s.minCoverage {
			if s.omitsUncertain && covered == matchesUnknown && s.exemptsFromOwnChain(r) {
				certain = min(certain, len(s.found))
				mayReturn = mayReturn || r.action().code == unix.NFT_RETURN || r.action().code == unix.NFT_GOTO
			}
			continue
		}
		continues := false
		switch {
		case s.wanted(r) && !s.skipsChain(v.chain):
			s.found = append(s.found, r)
		case !v.isFinal():
			continues = true
		case v.code == unix.NFT_JUMP:
			continues = s.inChain(r.chain.inSameTable(v.chain))
		case v.code == unix.NFT_GOTO:
			mayReturn = s.inChain(r.chain.inSameTable(v.chain)) || mayReturn
		case v.code == unix.NFT_RETURN:
			mayReturn = true
		}
		if covered == matchesAll && !continues {
			return mayReturn
		}
	}
	return true
}

// exemptsFromOwnChain reports whether the packets that match r may skip the rest of a user-defined chain. Such rules in
// FORWARD itself do not count, because they are usually for bridges, IPsec or another program's mark.
func (f *Firewalls) exemptsFromOwnChain(r Rule) bool {
	v := r.action()
	accepts := func(next Rule) bool { return next.action().code == verdictAccept }
	return r.chain.name != "FORWARD" && (slices.Contains([]int32{verdictAccept, unix.NFT_RETURN, unix.NFT_GOTO}, v.code) ||
		!f.MayDrop(r) && slices.ContainsFunc(f.rulesOf(r.chain.inSameTable(v.chain)), accepts))
}

// match returns the coverage of a rule, and its verdict for the packets that it matches.
func (s *search) match(r Rule) (coverage, verdict) {
	// The walks are copied, because a statement may apply to only a part of the traffic.
	low, high := ruleEval{walk: new(s.low), base: s.base}, ruleEval{walk: new(s.high), base: s.base}
	low.verdict = verdict{code: unix.NFT_CONTINUE, rule: r}
	high.verdict = low.verdict
	covered := matchesAll
	for _, x := range r.Expressions {
		matched := s.matchExpression(x, &low, &high)
		if matched == matchesUnknown && s.assumes != nil {
			matched = s.assumes.decide(x)
		}
		covered = min(covered, matched)
		if covered < s.minCoverage || low.verdict.isFinal() {
			break
		}
	}
	return covered, low.verdict
}

func (v verdict) isFinal() bool { return v.code != unix.NFT_CONTINUE && v.code != unix.NFT_BREAK }

func (s *search) matchExpression(x nfnetlink.Expression, low, high *ruleEval) coverage {
	atBounds := combine(low.test(x), high.test(x))
	switch x.Name {
	case "limit":
		if s.ignoresRates && x.Uint32(unix.NFTA_LIMIT_FLAGS)&unix.NFT_LIMIT_F_INV == 0 {
			return matchesAll
		}
	case "cmp":
		register, constant := x.Uint32(unix.NFTA_CMP_SREG), x.DataValue(unix.NFTA_CMP_DATA)
		s.addProtocol(low.registers.load(register, len(constant)), constant)
		ip, _ := netip.AddrFromSlice(constant)
		isWholeDestination := bytes.Equal(high.registers.load(register, len(constant)), high.packet.destination.Addr().AsSlice())
		if isWholeDestination && s.omitsSingleIP(ip) {
			return atBounds
		}
		return matchInterval(atBounds, low, high, register, constant)
	case "range":
		return matchInterval(atBounds, low, high, x.Uint32(unix.NFTA_RANGE_SREG), x.DataValue(unix.NFTA_RANGE_FROM_DATA))
	case "lookup":
		return s.matchSet(atBounds, low, high, x)
	case "payload":
		if s.coversAnyPacket && !s.loadsAddressOrProtocol(x) {
			low.registers, high.registers = registers{}, registers{}
		}
	case "match":
		if s.coversAnyPacket {
			return matchAnyPacket(atBounds, x)
		}
		if matchesAnyPort(x) {
			return atBounds
		}
		switch x.Text(unix.NFTA_MATCH_NAME) {
		case "tcp":
			if !low.matchTCPFlags(x.Bytes(unix.NFTA_MATCH_INFO)) {
				return matchesNone
			}
			return matchesSome
		case "addrtype":
			return s.matchLocalEnd(atBounds, low, x)
		case "udp", "multiport":
			return matchesSome
		case "mark", "connmark":
			if s.assumes == nil {
				return matchesUnknown
			}
		}
	}
	if isRedirect(x) || x.Name == "nat" {
		return matchesAll // a walk may be unable to follow it, but it is not a condition
	}
	if loadsUnboundedField(x) && s.assumes == nil {
		low.registers, high.registers = registers{}, registers{}
	}
	return atBounds
}

// matchesAnyPort reports whether x is a tcp or udp match of iptables whose two port ranges are unrestricted.
func matchesAnyPort(x nfnetlink.Expression) bool {
	fullRanges := []byte{0, 0, 0xff, 0xff, 0, 0, 0xff, 0xff} // at the start of struct xt_tcp and struct xt_udp
	return (isExtension(x, "tcp") || isExtension(x, "udp")) && bytes.HasPrefix(x.Bytes(unix.NFTA_MATCH_INFO), fullRanges)
}

// omitsSingleIP reports whether a destination that a rule names singly is outside the traffic.
func (s *search) omitsSingleIP(ip netip.Addr) bool {
	return s.assumesFloating(ip) || s.omitsDestination != nil && s.omitsDestination(ip)
}

// loadsAddressOrProtocol reports whether a payload expression loads one of those fields of the IP header.
func (s *search) loadsAddressOrProtocol(x nfnetlink.Expression) bool {
	protocolAt, addressesAt := uint32(9), uint32(12)
	if s.kernel.family == unix.AF_INET6 {
		protocolAt, addressesAt = 6, 8
	}
	offset := x.Uint32(unix.NFTA_PAYLOAD_OFFSET)
	inIPHeader := x.Uint32(unix.NFTA_PAYLOAD_BASE) == unix.NFT_PAYLOAD_NETWORK_HEADER
	return inIPHeader && (offset == protocolAt || offset >= addressesAt)
}

// matchAnyPacket returns the coverage of an iptables match for packets with any flags, type and state. It excludes only
// the packets that ufw's default rules drop: those with the state INVALID, or with an IPv6 routing header.
func matchAnyPacket(atBounds coverage, x nfnetlink.Expression) coverage {
	switch x.Text(unix.NFTA_MATCH_NAME) {
	case "comment", "rt":
		return atBounds
	case "conntrack":
		const states = 150 // field offset in struct xt_conntrack_mtinfo3
		if atBounds == matchesAll || cStruct(x.Bytes(unix.NFTA_MATCH_INFO)).u16(states) == stateInvalid {
			return atBounds
		}
	}
	return matchesUnknown
}

// test evaluates one expression as if all earlier conditions of the rule were true.
func (e *ruleEval) test(x nfnetlink.Expression) coverage {
	e.verdict.code, e.uncertain = unix.NFT_CONTINUE, false
	e.err = nil
	e.evalExpression(x)
	switch {
	case e.verdict.code == unix.NFT_BREAK:
		return matchesNone
	case e.uncertain || e.err != nil:
		return matchesUnknown
	}
	return matchesAll
}

// combine returns the coverage of a condition for two parts of the traffic together.
func combine(a, b coverage) coverage {
	switch {
	case a == b:
		return a
	case a == matchesUnknown || b == matchesUnknown:
		return matchesUnknown
	}
	return matchesSome
}

// matchInterval corrects the coverage of a comparison whose constant lies between the two packets' values.
func matchInterval(atBounds coverage, low, high *ruleEval, register uint32, constant []byte) coverage {
	from, to := low.registers.load(register, len(constant)), high.registers.load(register, len(constant))
	if bytes.Compare(from, constant) < 0 && bytes.Compare(constant, to) < 0 {
		return matchesSome
	}
	return atBounds
}

// matchLocalEnd corrects the coverage of a test of address types in INPUT and OUTPUT, where one end is the node.
func (s *search) matchLocalEnd(atBounds coverage, e *ruleEval, x nfnetlink.Expression) coverage {
	var source, destination uint8 = unix.RTN_UNICAST, unix.RTN_UNICAST
	switch {
	case atBounds == matchesUnknown:
		return atBounds
	case s.base.hook == unix.NF_INET_LOCAL_IN:
		destination = unix.RTN_LOCAL
	case s.base.hook == unix.NF_INET_LOCAL_OUT:
		source = unix.RTN_LOCAL
	default:
		return atBounds
	}
	if e.matchAddressTypes(x.Bytes(unix.NFTA_MATCH_INFO), source, destination) {
		return matchesAll
	}
	return matchesNone
}

// matchSet corrects the coverage of a lookup, unless all packets have the same key or the same element.
func (s *search) matchSet(atBounds coverage, low, high *ruleEval, x nfnetlink.Expression) coverage {
	const portSize = 2
	from, first := low.lookUp(x)
	to, last := high.lookUp(x)
	sameKey := from.key != "" && from == to
	sameElement := first != nil && bytes.Equal(first, last)
	isVerdictMap := x.Has(unix.NFTA_LOOKUP_DREG) && x.Uint32(unix.NFTA_LOOKUP_DREG) == unix.NFT_REG_VERDICT
	switch {
	case sameKey || sameElement || s.omitsAllElements(to):
		return atBounds
	case !isVerdictMap && len(from.key) == portSize:
		return matchesSome
	case isVerdictMap && s.minCoverage == matchesUnknown:
		for _, element := range s.elementsOf(from.set) {
			s.inChain(from.set.inSameTable(parseVerdict(element.Nested(unix.NFTA_SET_ELEM_DATA)).chain))
		}
		low.verdict.code = unix.NFT_RETURN // an element may also return
	}
	return matchesUnknown
}

// omitsAllElements reports whether a lookup's key has the destination, and its set has only omitted destinations.
// An empty set does not qualify, because a proxy may fill it at any time. Filter chains' sets can be too large to read.
func (s *search) omitsAllElements(highest elementKey) bool {
	destination := s.high.packet.destination.Addr().AsSlice()
	offset := strings.Index(highest.key, string(destination))
	if !s.listsSets || !s.base.isNAT || offset < 0 || offset%wordSize != 0 { // each field starts at a word
		return false
	}
	parse := func(element nfnetlink.Attributes) (key []byte, ip netip.Addr) {
		key = zeroPadded(element.Nested(unix.NFTA_SET_ELEM_KEY).Bytes(unix.NFTA_DATA_VALUE), len(highest.key))
		ip, _ = netip.AddrFromSlice(key[offset:][:len(destination)])
		return key, ip
	}
	elements := s.elementsOf(highest.set)
	isOmitted := func(ip netip.Addr) bool {
		startsAtIP := func(element nfnetlink.Attributes) bool {
			_, first := parse(element)
			return first == ip
		}
		const maxFloatingElements = 64 // a larger set is no list of floating IPs, and would be slow to scan for each
		mayFloat := len(elements) <= maxFloatingElements && s.assumesFloating(ip)
		return s.omitsDestination(ip) || mayFloat && slices.ContainsFunc(elements, startsAtIP)
	}
	for _, element := range elements {
		// The element may be an interval or a catch-all without a key, so look up its first IP that is not omitted.
		const longestInterval = 256
		key, ip := parse(element)
		if ip.Is4() && ip.IsLoopback() {
			ip = netip.MustParseAddr("128.0.0.0") // a pod's packets to 127.0.0.0/8 never leave the pod
		}
		for i := 0; i < longestInterval && isOmitted(ip); i++ {
			ip = ip.Next()
		}
		copy(key[offset:], ip.AsSlice())
		other, err := s.kernel.setElements.get(elementKey{highest.set, string(key)}, s.kernel.readElement)
		if other != nil || err != nil {
			return false
		}
	}
	return len(elements) > 0
}

// loadsUnboundedField reports whether x loads a mark or a length, which the two packets of a search do not bound.
func loadsUnboundedField(x nfnetlink.Expression) bool {
	if x.Name == "ct" {
		return x.Uint32(unix.NFTA_CT_KEY) == unix.NFT_CT_MARK
	}
	return x.Name == "meta" && slices.Contains([]uint32{unix.NFT_META_MARK, unix.NFT_META_LEN}, x.Uint32(unix.NFTA_META_KEY))
}

// skipsChain reports whether the search ignores a chain. Cilium's chain exists during a migration, and its TPROXY rules
// match a mark that only Cilium's own pods get.
func (s *search) skipsChain(name string) bool {
	if strings.HasPrefix(name, "KUBE-") || name == "CILIUM_PRE_mangle" {
		return true
	}
	return s.skipsGenerated && isGeneratedChain(name)
}

// isGeneratedChain reports whether a chain holds another program's default rules, and none of the administrator's.
func isGeneratedChain(name string) bool {
	prefixes := []string{
		"DOCKER", "LIBVIRT_", "CNI-ISOLATION", "NETAVARK_", "ts-forward", "cali-", "CILIUM_",
		"FORWARD_ZONES", "FORWARD_IN_ZONES", "FORWARD_OUT_ZONES", "FORWARD_POLICIES", "RFC3964_IPv4", // firewalld's iptables backend
	}
	return name != "DOCKER-USER" && slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}
