package hostport

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/localpod"
)

// replaceTable recreates the table with rules for the forwards, or deletes it if there are none.
func replaceTable(conn *nftables.Conn, table *nftables.Table, forwards []localpod.PortForward) error {
	conn.DelTable(conn.AddTable(table))
	if len(forwards) == 0 {
		return conn.Flush()
	}
	conn.AddTable(table)
	chain := func(name string, hook *nftables.ChainHook, after *nftables.ChainPriority) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{
			Table: table, Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: nftables.ChainPriorityRef(*after + 1),
		})
	}
	prerouting := chain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	output := chain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	postrouting := chain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	masqueraded := map[netip.Addr]bool{}
	for part := range slices.Chunk(forwards, portsPerTransaction) {
		for _, f := range part {
			note := userdata.AppendString(nil, userdata.TypeComment, ruleComment(f))
			conn.AddRule(&nftables.Rule{Table: table, Chain: prerouting, Exprs: dnatExprs(f), UserData: note})
			conn.AddRule(&nftables.Rule{Table: table, Chain: output, Exprs: dnatExprs(f)})
			if masqueraded[f.PodIP] {
				continue
			}
			masqueraded[f.PodIP] = true
			// Masquerade traffic from the pod itself and from localhost. Otherwise the pod's replies would not pass
			// through the node.
			conn.AddRule(&nftables.Rule{Table: table, Chain: postrouting, Exprs: masqueradeExprs(f, f.PodIP)})
			if f.PodIP.Is4() {
				conn.AddRule(&nftables.Rule{Table: table, Chain: postrouting, Exprs: masqueradeExprs(f, netip.AddrFrom4([4]byte{127, 0, 0, 1}))})
			}
		}
		if err := conn.Flush(); err != nil {
			return err
		}
	}
	return nil
}

// ruleComment returns the comment of a forward's rule. It contains every field that determines the rules, so equal
// comments mean equal rules.
func ruleComment(f localpod.PortForward) string {
	text := fmt.Sprintf("%s to %s", f.HostPort, netip.AddrPortFrom(f.PodIP, f.ContainerPort))
	if f.HostIP.IsValid() {
		return f.HostIP.String() + " " + text
	}
	return text
}

func tableFamily(f localpod.PortForward) nftables.TableFamily {
	if f.PodIP.Is4() {
		return nftables.TableFamilyIPv4
	}
	return nftables.TableFamilyIPv6
}

func protocolNumber(f localpod.PortForward) byte {
	return map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP, "sctp": unix.IPPROTO_SCTP}[f.Protocol]
}

func dnatExprs(f localpod.PortForward) []expr.Any {
	match := slices.Concat(
		matchEqual(&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, byte(tableFamily(f))),
		matchEqual(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, protocolNumber(f)),
		matchEqual(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}, binary.BigEndian.AppendUint16(nil, f.Port)...),
		matchEqual(&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true}, binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL)...),
	)
	if f.HostIP.IsValid() && !f.HostIP.IsUnspecified() {
		match = append(match, matchAddress(destinationAddrField, f.HostIP)...)
	}
	return append(match,
		&expr.Immediate{Register: 1, Data: f.PodIP.AsSlice()},
		&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, f.ContainerPort)},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(tableFamily(f)), RegAddrMin: 1, RegProtoMin: 2},
	)
}

func masqueradeExprs(f localpod.PortForward, from netip.Addr) []expr.Any {
	return slices.Concat(
		matchEqual(&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, byte(tableFamily(f))),
		matchAddress(sourceAddrField, from), matchAddress(destinationAddrField, f.PodIP), []expr.Any{&expr.Masq{}},
	)
}

// Indexes of the source and destination among the two consecutive address fields of an IP header.
const (
	sourceAddrField = iota
	destinationAddrField
)

func matchAddress(field uint32, addr netip.Addr) []expr.Any {
	start, size := uint32(12), uint32(4)
	if addr.Is6() {
		start, size = 8, 16
	}
	return matchEqual(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: start + field*size, Len: size}, addr.AsSlice()...)
}

func matchEqual(load expr.Any, value ...byte) []expr.Any {
	return []expr.Any{load, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value}}
}
