package bootload

import (
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"
)

const (
	podGuardPrefix = "# Without nft: "
	// elementsPerMessage keeps a list of elements below the 64 KiB of a netlink attribute.
	elementsPerMessage = 1000
	// statusDNAT is IPS_DST_NAT in linux/netfilter/nf_conntrack_common.h.
	statusDNAT = 1 << 5
)

// PodTraffic repeats the file's rules for traffic to pods as data, for hosts without nft, such as those of k0s. The
// constant podChains of package bootrules explains the rules.
type PodTraffic struct {
	Lifetime           time.Duration    `json:"lifetime"`
	Ranges             []netipx.IPRange `json:"ranges"`
	NextPodCIDRs       []netipx.IPRange `json:"nextBlocks"`
	Services           []netipx.IPRange `json:"services"`
	NextHops           []netip.Addr     `json:"nextHops"`
	PreviousInterfaces []string         `json:"previousInterfaces"`
	HiddenGateway      bool             `json:"hiddenGateway"`
	// HasPeers is true if the file also guards the traffic to node IPs, which only nft can load.
	HasPeers bool `json:"hasPeers"`
}

// Comment returns the line of the file that holds g.
func (g PodTraffic) Comment() string {
	text, _ := json.Marshal(g) // no field can fail
	return podGuardPrefix + string(text) + "\n"
}

func findPodTraffic(script string) (g PodTraffic, err error) {
	_, rest, found := strings.Cut(script, podGuardPrefix)
	if !found {
		return g, errors.New("the file does not describe it")
	}
	line, _, _ := strings.Cut(rest, "\n")
	if err = json.Unmarshal([]byte(line), &g); err == nil && g.Lifetime < time.Second {
		err = errors.New("it has no time limit")
	}
	return g, err
}

// ipFamily has what differs between the rules for IPv4 and IPv6.
type ipFamily struct {
	suffix            string
	protocol          byte
	addressType       nftables.SetDatatype
	destinationOffset uint32
	nextHop           expr.RtKey
}

func (f ipFamily) has(addr netip.Addr) bool { return addr.BitLen() == 8*int(f.addressType.Bytes) }

// guardBuilder queues the contents of GuardTable for one transaction.
type guardBuilder struct {
	conn  *nftables.Conn
	table *nftables.Table
	err   error
}

// load creates GuardTable through netlink.
func (g PodTraffic) load() error {
	conn, err := nftables.New(nftables.WithSockOptions(func(c *netlink.Conn) error { return c.SetWriteBuffer(maxFileBytes) }))
	if err != nil {
		return err
	}
	b := &guardBuilder{conn: conn, table: conn.AddTable(&nftables.Table{Name: GuardTable, Family: nftables.TableFamilyINet})}
	toPod := conn.AddChain(&nftables.Chain{Table: b.table, Name: "to_pod"})
	postrouting := conn.AddChain(&nftables.Chain{
		Table: b.table, Name: "postrouting", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityRef(130),
	})
	accept := []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop := []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
	isReply := equals(&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, 1)
	b.addRule(toPod, metaIs(expr.MetaKeyOIFNAME, []byte("lo\x00")...), accept)
	b.addRule(toPod, metaIs(expr.MetaKeyOIFNAME, []byte("kith")...), accept)
	b.addRule(toPod, metaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP), isReply, accept)
	for _, name := range g.PreviousInterfaces {
		b.addRule(toPod, metaIs(expr.MetaKeyOIFNAME, []byte(name+"\x00")...), drop)
	}
	toNextBlock := b.addNextBlockChain(toPod)
	for _, f := range []ipFamily{
		{suffix: "4", protocol: unix.NFPROTO_IPV4, addressType: nftables.TypeIPAddr, destinationOffset: 16, nextHop: expr.RtNexthop4},
		{suffix: "6", protocol: unix.NFPROTO_IPV6, addressType: nftables.TypeIP6Addr, destinationOffset: 24, nextHop: expr.RtNexthop6},
	} {
		pods, nextHops := b.addRanges("pods", g.Ranges, f, g.Lifetime), b.addNextHops(g.NextHops, f)
		nextHop := &expr.Rt{Key: f.nextHop, Register: 1}
		if !g.HiddenGateway {
			b.addRule(toPod, metaIs(expr.MetaKeyOIFTYPE, binaryutil.NativeEndian.PutUint16(unix.ARPHRD_ETHER)...), isIn(nextHop, pods), accept)
		}
		b.addRule(toPod, isIn(nextHop, nextHops), accept)
		destination := &expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: f.destinationOffset, Len: f.addressType.Bytes, DestRegister: 1}
		isOfFamily, isUDP := metaIs(expr.MetaKeyNFPROTO, f.protocol), metaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_UDP)
		b.addRule(postrouting, isOfFamily, isIn(destination, pods), goTo(toPod))
		b.addRule(postrouting, isOfFamily, isUDP, isIn(destination, b.addRanges("services", g.Services, f, g.Lifetime)), goTo(toPod))
		b.addRule(postrouting, isOfFamily, isUDP, isIn(destination, b.addRanges("next_blocks", g.NextPodCIDRs, f, g.Lifetime)), goTo(toNextBlock))
	}
	b.addRule(toPod, drop)
	// The agent takes a guard without peers for an expired one.
	placeholder := []nftables.SetElement{{Key: netip.IPv4Unspecified().AsSlice()}}
	b.addSet(&nftables.Set{Name: "peers4", KeyType: nftables.TypeIPAddr, HasTimeout: true, Timeout: g.Lifetime}, placeholder)
	if b.err != nil {
		return b.err
	}
	return conn.Flush()
}

func (b *guardBuilder) addNextBlockChain(toPod *nftables.Chain) *nftables.Chain {
	chain := b.conn.AddChain(&nftables.Chain{Table: b.table, Name: "to_next_block"})
	translated := binaryutil.NativeEndian.PutUint32(statusDNAT)
	masked := &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: translated, Xor: make([]byte, 4)}
	b.addRule(chain, []expr.Any{&expr.Ct{Key: expr.CtKeySTATUS, Register: 1}}, equals(masked, translated...), goTo(toPod))
	destinationPort := &expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2, DestRegister: 1}
	for _, port := range []byte{53, 123} {
		b.addRule(chain, equals(destinationPort, 0, port), []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}})
	}
	b.addRule(chain, goTo(toPod))
	return chain
}

func (b *guardBuilder) addRanges(name string, ranges []netipx.IPRange, f ipFamily, lifetime time.Duration) *nftables.Set {
	var bounds []nftables.SetElement
	for _, r := range ranges {
		if f.has(r.From()) {
			bounds = append(bounds, nftables.SetElement{Key: r.From().AsSlice()})
		}
		if end := r.To().Next(); f.has(end) {
			bounds = append(bounds, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
		}
	}
	return b.addSet(&nftables.Set{Name: name + f.suffix, KeyType: f.addressType, Interval: true, HasTimeout: true, Timeout: lifetime}, bounds)
}

func (b *guardBuilder) addNextHops(all []netip.Addr, f ipFamily) *nftables.Set {
	var hops []nftables.SetElement
	for _, addr := range all {
		if f.has(addr) {
			hops = append(hops, nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	return b.addSet(&nftables.Set{Name: "next_hops" + f.suffix, KeyType: f.addressType}, hops)
}

func (b *guardBuilder) addSet(set *nftables.Set, elements []nftables.SetElement) *nftables.Set {
	set.Table = b.table
	b.err = errors.Join(b.err, b.conn.AddSet(set, nil))
	for chunk := range slices.Chunk(elements, elementsPerMessage) {
		b.err = errors.Join(b.err, b.conn.SetAddElements(set, chunk))
	}
	return set
}

func (b *guardBuilder) addRule(chain *nftables.Chain, parts ...[]expr.Any) {
	b.conn.AddRule(&nftables.Rule{Table: b.table, Chain: chain, Exprs: slices.Concat(parts...)})
}

// equals matches if the value that load puts in register 1 starts with the given bytes.
func equals(load expr.Any, value ...byte) []expr.Any {
	return []expr.Any{load, &expr.Cmp{Register: 1, Data: value}}
}

func metaIs(key expr.MetaKey, value ...byte) []expr.Any {
	return equals(&expr.Meta{Key: key, Register: 1}, value...)
}

func goTo(chain *nftables.Chain) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain.Name}}
}

func isIn(load expr.Any, set *nftables.Set) []expr.Any {
	return []expr.Any{load, &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID}}
}
