package tap

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy"
)

const (
	// withholdTableName is the table that outlives the process. It runs after the capture table, so it never sees a
	// response that a tap holds.
	withholdTableName = "kith_dns_restart"
	setWithheld       = "withheld" // pod IP . start of the question
	// A name is recognized by the first questionKeyLen bytes after the DNS header, which fill one register. A longer
	// name with the same beginning is withheld too.
	questionOffset, questionKeyLen = udpHeaderLen + 12, 16
	// withholdBatch limits the elements of one transaction to what fits in the socket's default buffer.
	withholdBatch = 512
)

func withholdTable() *nftables.Table {
	return &nftables.Table{Name: withholdTableName, Family: nftables.TableFamilyINet}
}

// Withhold makes the kernel drop the UDP responses that resolve the given names for each pod IP, until another Tap
// runs or the timeout has passed. A resolver then repeats its query, instead of caching IPs that no tap has seen.
func (t *Tap) Withhold(names map[netip.Addr][]policy.Domain, timeout time.Duration) error {
	conn, err := nftables.New()
	if err == nil {
		err = createWithholdTable(conn)
	}
	for _, f := range ipFamilies() {
		for batch := range slices.Chunk(f.withheldElements(names, timeout), withholdBatch) {
			if err == nil {
				err = errors.Join(conn.SetAddElements(f.withheldSet(), batch), conn.Flush())
			}
		}
	}
	if err != nil {
		return fmt.Errorf("write nftables table %s: %w", withholdTableName, err)
	}
	return nil
}

func createWithholdTable(conn *nftables.Conn) error {
	conn.DelTable(conn.AddTable(withholdTable())) // an earlier process may have left the table
	table, priority := conn.AddTable(withholdTable()), nftables.ChainPriority(hookPriority+1)
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: chainResponses, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPostrouting, Priority: &priority,
	})
	for _, rule := range acceptEmptyUDPResponses() {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
	}
	for _, f := range ipFamilies() {
		set := f.withheldSet()
		if err := conn.AddSet(set, nil); err != nil {
			return err
		}
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: concatExprs(
			matchProtocol(unix.IPPROTO_UDP), matchSourcePort53(), f.loadHeader(f.dstOffset, f.addrLen), []expr.Any{
				&expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: questionOffset, Len: questionKeyLen, DestRegister: unix.NFT_REG32_00 + f.addrLen/4},
				&expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID}, drop(),
			})})
	}
	return conn.Flush()
}

// withheldSet returns the family's set. The question has the type of an IPv6 address, because nft can list that.
func (f ipFamily) withheldSet() *nftables.Set {
	podType := nftables.TypeIPAddr
	if f.nfproto == unix.NFPROTO_IPV6 {
		podType = nftables.TypeIP6Addr
	}
	return &nftables.Set{
		Table: withholdTable(), Name: setWithheld + f.nameSuffix, KeyType: nftables.MustConcatSetType(podType, nftables.TypeIP6Addr), HasTimeout: true,
	}
}

func (f ipFamily) withheldElements(names map[netip.Addr][]policy.Domain, timeout time.Duration) []nftables.SetElement {
	elements := map[string]nftables.SetElement{}
	for pod, all := range names {
		if pod.BitLen() != int(f.addrLen)*8 {
			continue
		}
		for _, name := range all {
			for _, question := range questionKeys(name) {
				key := append(pod.AsSlice(), question...)
				elements[string(key)] = nftables.SetElement{Key: key, Timeout: timeout}
			}
		}
	}
	return slices.Collect(maps.Values(elements))
}

// questionKeys returns the bytes that may follow the header of a response with addresses for name. For a short name,
// they extend into the first record, whose owner is either the name or a pointer to it (RFC 1035, section 4.1).
func questionKeys(name policy.Domain) (keys [][]byte) {
	var encoded []byte
	for label := range strings.SplitSeq(string(name)+".", ".") {
		encoded = append(append(encoded, byte(len(label))), label...)
	}
	typeAndClass := func(t dnsmessage.Type) []byte { return []byte{0, byte(t), 0, byte(dnsmessage.ClassINET)} }
	for _, queried := range []dnsmessage.Type{dnsmessage.TypeA, dnsmessage.TypeAAAA} {
		for _, owner := range [][]byte{encoded, {0xc0, 12}} {
			for _, record := range []dnsmessage.Type{queried, dnsmessage.TypeCNAME} {
				zeros := make([]byte, questionKeyLen) // the high bytes of the TTL
				keys = append(keys, slices.Concat(encoded, typeAndClass(queried), owner, typeAndClass(record), zeros)[:questionKeyLen])
			}
		}
	}
	return keys
}

// stopWithholding deletes the table that an earlier process left with Withhold.
func (t *Tap) stopWithholding() {
	t.table.mu.Lock()
	defer t.table.mu.Unlock()
	t.table.nft.DelTable(withholdTable())
	if err := t.table.nft.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		t.log.Warn("failed to delete an nftables table, whose entries will expire", "table", withholdTableName, "error", err)
	}
}
