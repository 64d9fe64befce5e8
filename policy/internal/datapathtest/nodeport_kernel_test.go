//go:build kernel

package datapathtest

import (
	"encoding/binary"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
)

// foreignChain is a base chain in an nftables table that is not Kith's, such as a chain of kube-proxy.
type foreignChain struct {
	conn  *nftables.Conn
	table *nftables.Table
	chain *nftables.Chain
}

func (l *lab) addForeignChain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority int32) foreignChain {
	l.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(int(l.router.ns)))
	must(l, "open nftables", err)
	a := foreignChain{conn: conn}
	a.table = conn.AddTable(&nftables.Table{Name: name, Family: nftables.TableFamilyINet})
	a.chain = conn.AddChain(&nftables.Chain{
		Name: "chain", Table: a.table, Type: kind, Hooknum: hook, Priority: nftables.ChainPriorityRef(nftables.ChainPriority(priority)),
	})
	return a
}

func (c foreignChain) addRule(exprs ...expr.Any) {
	c.conn.AddRule(&nftables.Rule{Table: c.table, Chain: c.chain, Exprs: exprs})
}

// matchDestination returns expressions that match the packet's family and destination address.
func matchDestination(to netip.Addr) []expr.Any {
	family, offset, length := byte(unix.NFPROTO_IPV4), uint32(16), uint32(4)
	if to.Is6() {
		family, offset, length = unix.NFPROTO_IPV6, 24, 16
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Register: 1, Data: []byte{family}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: length},
		&expr.Cmp{Register: 1, Data: to.AsSlice()},
	}
}

// addDNAT queues a rule that rewrites the destination address and port from "from" to "to".
func (c foreignChain) addDNAT(protocol identity.Protocol, from, to netip.AddrPort) {
	family := uint32(unix.NFPROTO_IPV4)
	if to.Addr().Is6() {
		family = unix.NFPROTO_IPV6
	}
	c.addRule(append(matchDestination(from.Addr()),
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Register: 1, Data: []byte{byte(protocol)}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, from.Port())},
		&expr.Immediate{Register: 1, Data: to.Addr().AsSlice()},
		&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, to.Port())},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: family, RegAddrMin: 1, RegProtoMin: 2, Specified: true},
	)...)
}

const firstNodePort = 20000

// nodePort returns the NodePort address through which an external host reaches a local pod's port.
func (l *lab) nodePort(pod netip.Addr, port uint16) netip.AddrPort {
	for i, p := range l.pods {
		for family, a := range p.addresses {
			for n, have := range echoPorts {
				if a == pod && have == port {
					return netip.AddrPortFrom(localNodeIPs[family], firstNodePort+uint16(100*i+n))
				}
			}
		}
	}
	l.Fatalf("%s has no NodePort for port %d", pod, port)
	return netip.AddrPort{}
}

// addNodePorts exposes every local pod's ports as NodePorts.
func (l *lab) addNodePorts() {
	l.Helper()
	a := l.addForeignChain("nodeports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
	for _, p := range l.pods {
		for _, address := range p.addresses {
			for _, port := range echoPorts {
				for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
					a.addDNAT(protocol, l.nodePort(address, port), netip.AddrPortFrom(address, port))
				}
			}
		}
	}
	must(l, "open node ports", a.conn.Flush())
}
