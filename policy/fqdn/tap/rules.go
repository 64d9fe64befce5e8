package tap

import (
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	// hookPriority places the postrouting chain after NAT, so that the chain sees the same addresses as the receiving
	// pod.
	hookPriority = 200
	// maxHeldBytes is the size of the largest response packet that is held (delayed until the tap has inspected it). It
	// equals the minimum IPv6 MTU, so that the tap can forward the packet to any pod without fragmentation.
	maxHeldBytes = 1280
	// maxInspectedBytes is the size of the largest response packet that is inspected, enough for about 250 addresses.
	maxInspectedBytes = 4096
	// minTCPResponseBytes is the smallest TCP packet that can carry a response with an address. Bare ACKs are shorter.
	minTCPResponseBytes = 75
	dnsPort             = 53
	// Offsets of the DNS response code and the answer count from the start of the UDP header.
	rcodeOffset, answerCountOffset = udpHeaderLen + 3, udpHeaderLen + 6
	udpHeaderLen                   = 8
)

// Rate limits on inspected responses, per pod, per namespace and for the whole node, in packets per second. Excess
// responses are delivered without inspection. The node's limit ensures that held responses fit in the NFLOG socket
// buffer even if the tap reads nothing for twice heartbeatTimeout.
const (
	podRate, podBurst             = 100, 200
	namespaceRate, namespaceBurst = 500, 1000
	nodeRate, nodeBurst           = 2000, 3500
	// missedLogRate and missedLogBurst limit the notifications about a pod's responses that were not inspected.
	missedLogRate, missedLogBurst = 1, 5
	// missedLogSnaplen is the number of packet bytes included in a notification, enough to read the IP addresses.
	missedLogSnaplen = 60
)

// NFLOG prefixes that mark a packet as a notification about a response that was not inspected.
const (
	prefixUntrusted   = "stranger" // the DNS server is not trusted
	prefixRateLimited = "busy"     // a rate limit was exceeded
)

// Chain names. Only chainResponses is attached to a hook. A packet that reaches the end of a chain is accepted.
const (
	chainResponses   = "answers" // matches DNS responses to monitored pods
	chainTrusted     = "heard"   // handles responses from trusted servers
	chainHeld        = "held"    // holds a response until it has been inspected
	chainCopied      = "copied"  // delivers a response, and passes a copy to the tap
	chainRateLimited = "busy"    // accepts a response that exceeds a rate limit
	// chainNamespacePrefix, followed by a namespace, names the chain with that namespace's rate limit.
	chainNamespacePrefix = "namespace_"
)

func accept() expr.Any { return &expr.Verdict{Kind: expr.VerdictAccept} }

func drop() expr.Any { return &expr.Verdict{Kind: expr.VerdictDrop} }

func gotoChain(chain string) expr.Any { return &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain} }

func (t *captureTable) addRules() {
	hook, priority := nftables.ChainHookPostrouting, nftables.ChainPriority(hookPriority)
	add := func(chain string, rules ...[]expr.Any) {
		c := &nftables.Chain{Table: t.nftTable, Name: chain}
		if chain == chainResponses {
			c.Type = nftables.ChainTypeFilter
			c.Hooknum = hook
			c.Priority = &priority
		}
		t.nft.AddChain(c)
		for _, r := range rules {
			t.nft.AddRule(&nftables.Rule{Table: t.nftTable, Chain: c, Exprs: r})
		}
	}
	add(chainRateLimited, t.logMissed(prefixRateLimited), []expr.Any{accept()})
	add(chainHeld, append(t.overPodRateLimit(), gotoChain(chainRateLimited)),
		ipFamilies()[0].jumpToNamespaceLimit(), ipFamilies()[1].jumpToNamespaceLimit(),
		[]expr.Any{overRateLimit(nodeRate, nodeBurst), gotoChain(chainRateLimited)}, []expr.Any{logToGroup(heldGroup), drop()})
	add(chainCopied, append(t.overPodRateLimit(), gotoChain(chainRateLimited)),
		ipFamilies()[0].jumpToNamespaceLimit(), ipFamilies()[1].jumpToNamespaceLimit(), []expr.Any{logToGroup(copyGroup)})
	add(chainTrusted, trustedServerRules()...)
	for _, f := range ipFamilies() {
		add("from"+f.nameSuffix, f.serverTrustRules(t)...)
	}
	var entryRules [][]expr.Any
	for _, f := range ipFamilies() {
		for _, known := range [][]expr.Any{
			{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, cmpEqual(1)}, // conntrack's reply direction
			matchUntracked(), // node-local DNS caches exempt their traffic from conntrack
		} {
			// Every packet that leaves an interface meets these rules, so the cheapest test is the first.
			r := append(matchSourcePort53(), f.matchAddrInSet(f.dstOffset, setPods)...)
			r = append(r, matchProtocolInSet(t, setHeartbeat)...)
			entryRules = append(entryRules, append(append(r, known...), gotoChain("from"+f.nameSuffix)))
		}
	}
	add(chainResponses, entryRules...)
}

// trustedServerRules returns the rules for responses from trusted servers. A response that has no records or is too
// large is accepted without inspection. A short UDP response is held, unless its pod is in setUndelayed. Any other
// response is copied.
func trustedServerRules() [][]expr.Any {
	rules := append(acceptEmptyUDPResponses(),
		concatExprs(matchPacketLength(expr.CmpOpGt, maxInspectedBytes), []expr.Any{accept()}),
		concatExprs(matchProtocol(unix.IPPROTO_TCP), matchPacketLength(expr.CmpOpLt, minTCPResponseBytes), []expr.Any{accept()}))
	for _, f := range ipFamilies() {
		rules = append(rules, append(f.matchAddrInSet(f.dstOffset, setUndelayed), gotoChain(chainCopied)))
	}
	return append(rules,
		concatExprs(matchProtocol(unix.IPPROTO_UDP), matchPacketLength(expr.CmpOpLte, maxHeldBytes), []expr.Any{gotoChain(chainHeld)}),
		[]expr.Any{gotoChain(chainCopied)})
}

// acceptEmptyUDPResponses returns rules that accept UDP responses with an error code or without records.
func acceptEmptyUDPResponses() [][]expr.Any {
	udp := matchProtocol(unix.IPPROTO_UDP)
	return [][]expr.Any{
		concatExprs(udp, loadTransport(rcodeOffset, 1), []expr.Any{
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{0x0f}, Xor: []byte{0}},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{0}}, accept()}),
		concatExprs(udp, loadTransport(answerCountOffset, 2), []expr.Any{cmpEqual(0, 0), accept()}),
	}
}

// ipFamily holds the header offsets and name suffix that differ between IPv4 and IPv6.
type ipFamily struct {
	nameSuffix           string
	nfproto              byte
	srcOffset, dstOffset uint32 // offsets of the addresses in the IP header
	addrLen              uint32
}

func ipFamilies() []ipFamily {
	return []ipFamily{{"4", unix.NFPROTO_IPV4, 12, 16, 4}, {"6", unix.NFPROTO_IPV6, 8, 24, 16}}
}

func (f ipFamily) loadHeader(at, size uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, cmpEqual(f.nfproto),
		&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: at, Len: size, DestRegister: 1},
	}
}

func (f ipFamily) matchAddrInSet(at uint32, set string) []expr.Any {
	return append(f.loadHeader(at, f.addrLen), &expr.Lookup{SourceRegister: 1, SetName: set + f.nameSuffix})
}

// jumpToNamespaceLimit returns a rule that applies the rate limit of the destination pod's namespace.
func (f ipFamily) jumpToNamespaceLimit() []expr.Any {
	return append(f.loadHeader(f.dstOffset, f.addrLen), &expr.Lookup{SourceRegister: 1, SetName: mapNamespaces + f.nameSuffix, IsDestRegSet: true})
}

// serverTrustRules returns the rules that check a response's source. Responses from trusted servers go to chainTrusted.
// For UDP responses from other servers, the tap is notified that they were not inspected.
func (f ipFamily) serverTrustRules(t *captureTable) [][]expr.Any {
	rules := [][]expr.Any{
		append(f.matchAddrInSet(f.srcOffset, setServers), gotoChain(chainTrusted)),
		append(matchProtocolInSet(t, setAnyServer), gotoChain(chainTrusted)),
	}
	if f.nfproto == unix.NFPROTO_IPV4 {
		rules = append(rules, append(f.loadHeader(f.srcOffset, 2), cmpEqual(169, 254), gotoChain(chainTrusted)))
	}
	return append(rules, concatExprs(matchProtocol(unix.IPPROTO_UDP), t.logMissed(prefixUntrusted)))
}

func concatExprs(all ...[]expr.Any) (out []expr.Any) {
	for _, some := range all {
		out = append(out, some...)
	}
	return out
}

func matchProtocol(p byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, cmpEqual(p)}
}

func matchProtocolInSet(t *captureTable, set string) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: t.sets[set].Name}}
}

func loadTransport(at, size uint32) []expr.Any {
	return []expr.Any{&expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: at, Len: size, DestRegister: 1}}
}

func matchSourcePort53() []expr.Any {
	return append(loadTransport(0, 2), cmpEqual(dnsPort>>8, dnsPort&0xff))
}

// matchUntracked matches packets that a notrack rule exempts from conntrack.
func matchUntracked() []expr.Any {
	bit := binary.NativeEndian.AppendUint32(nil, expr.CtStateBitUNTRACKED)
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: bit, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

func matchPacketLength(op expr.CmpOp, n uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyLEN, Register: 1},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 4, Size: 4},
		&expr.Cmp{Op: op, Register: 1, Data: binary.BigEndian.AppendUint32(nil, n)},
	}
}

func cmpEqual(b ...byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: b} }

func underRateLimit(rate uint64, burst uint32) expr.Any {
	return &expr.Limit{Type: expr.LimitTypePkts, Rate: rate, Unit: expr.LimitTimeSecond, Burst: burst}
}

func overRateLimit(rate uint64, burst uint32) expr.Any {
	return &expr.Limit{Type: expr.LimitTypePkts, Rate: rate, Unit: expr.LimitTimeSecond, Burst: burst, Over: true}
}

// overPodRateLimit matches packets that exceed the per-pod rate limit.
func (t *captureTable) overPodRateLimit() []expr.Any {
	return t.limitPerPod(setPodRates, overRateLimit(podRate, podBurst))
}

// limitPerPod evaluates limit with separate state for each pod, which is stored in the named set. The pod is identified
// by the packet's output interface.
func (t *captureTable) limitPerPod(setName string, limit expr.Any) []expr.Any {
	set := t.sets[setName]
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyOIF, Register: 1},
		&expr.Dynset{SrcRegKey: 1, SetName: set.Name, SetID: set.ID, Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: []expr.Any{limit}},
	}
}

// logToGroup copies the packet to an NFLOG group.
func logToGroup(group uint16) expr.Any { return &expr.Log{Key: 1 << unix.NFTA_LOG_GROUP, Group: group} }

// logMissed sends a rate-limited NFLOG notification, with the given prefix, that a response was not inspected.
func (t *captureTable) logMissed(prefix string) []expr.Any {
	return append(t.limitPerPod(setMissedRates, underRateLimit(missedLogRate, missedLogBurst)), &expr.Log{
		Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN,
		Group: copyGroup, Snaplen: missedLogSnaplen, Data: []byte(prefix),
	})
}
