//go:build kernel

package nft

import (
	"fmt"
	"net/netip"
	"os"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// offload lets open connections pass the rules by from their first packet on, where the kernel can: every test of the lab is one of
// that, too.
func (l *lab) offload(c *compile.Compiler) {
	l.Helper()
	if !l.judged {
		must(l, "offload", l.table.Offload(append(c.Steady(), l.lanes...)))
	}
}

// canOffload says whether the kernel has flowtables. Where KITH_OFFLOAD is "required", one without is an error.
func canOffload(t testing.TB) bool {
	t.Helper()
	err := CanOffload()
	if err != nil && os.Getenv("KITH_OFFLOAD") == "required" {
		t.Fatal(err)
	}
	return err == nil
}

// offloading is a lab whose kernel has flowtables. Without them the test is left to the guest, which fails if it has none.
func offloading(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	if l.judged {
		t.Skip("NOT CHECKED here, but in the stage guest: this kernel has no flowtables")
	}
	return l
}

// foreign begins a table of somebody else.
func (l *lab) foreign(name string) (*nftables.Conn, *nftables.Table) {
	l.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(int(l.router.ns)))
	must(l, "connect", err)
	return conn, conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
}

// dropAll makes a table of somebody else that drops whatever is forwarded.
func (l *lab) dropAll() {
	l.Helper()
	conn, table := l.foreign("others")
	chain := conn.AddChain(&nftables.Chain{Table: table, Name: "all", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}})
	must(l, "drop all", conn.Flush())
}

// TestOffload: an open connection passes rules by, here somebody else's, until the next transaction, or until nobody owns the table.
func TestOffload(t *testing.T) {
	ends := map[string]func(*lab){
		"a change for another pod": func(l *lab) { l.under(isolates("pod3", policy.Ingress)) },
		"a forgotten connection":   (*lab).forget,
		"other routes": func(l *lab) {
			change := func(veth string, to netip.Prefix) {
				must(l, "change a route", l.router.handle.RouteReplace(&netlink.Route{
					LinkIndex: l.find(l.router, veth).Attrs().Index, Dst: ipNet(to), Scope: netlink.SCOPE_LINK, MTU: 1400,
				}))
			}
			for f := range 2 {
				change(l.pods[0].veth, single(l.pods[0].addresses[f]))
				change(l.pods[1].veth, single(l.pods[1].addresses[f]))
				change(l.lanes[0], remoteCIDRs[f])
			}
		},
		"no agent": func(l *lab) { must(l, "close the table", l.table.Close()) },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			families(t, func(t *testing.T, family int) {
				l := offloading(t)
				l.under()
				open := []held{
					l.hold(l.between(l.pods[0].end, l.pods[1].end, family, identity.UDP, 80), 20000),
					l.hold(l.between(l.pods[0].end, l.remotes[0], family, identity.UDP, 80), 20001),
				}
				carry := func(when string, want bool) {
					t.Helper()
					for _, h := range open {
						if there, back := delivers(t, h.client, h.server, want), delivers(t, h.server, h.client, want); there != want || back != want {
							t.Errorf("%s, %s carries there %t, back %t", when, h, there, back)
						}
					}
				}
				for range 3 {
					carry("at first", true)
				}
				l.dropAll()
				carry("past a rule that drops all", true)
				end(l)
				carry("then", false)
			})
		})
	}
}

// TestAnswersKeepTheirLane: while another node still sends by one of the mesh's devices, and routes lead to it by the other, its connections
// are not offloaded: the kernel would send the answers back by the first.
func TestAnswersKeepTheirLane(t *testing.T) {
	families(t, func(t *testing.T, family int) {
		l := offloading(t)
		first := *l.mesh
		l.wire(l.mesh, compile.Devices[1], "eth1", 202)
		l.mesh.link, l.mesh.veth, l.mesh.mac = first.link, first.veth, first.mac
		l.lanes = compile.Devices[:]
		l.neighbour(l.mesh, "eth1", l.pods[0].addresses[family], routerMAC(202))
		l.route(l.mesh, "eth1", single(l.pods[0].addresses[family]), netip.Addr{})
		l.until("the second lane is up", func() bool { return l.find(l.router, compile.Devices[1]).Attrs().OperState == netlink.OperUp })
		l.under()
		h := l.hold(l.between(l.remotes[0], l.pods[0].end, family, identity.UDP, 80), 20000)
		for range 3 {
			if !delivers(t, h.client, h.server, true) || !delivers(t, h.server, h.client, true) {
				t.Fatalf("%s does not open", h)
			}
		}
		l.dropAll()
		if delivers(t, h.client, h.server, false) || delivers(t, h.server, h.client, false) {
			t.Errorf("%s is offloaded", h)
		}
	})
}

// toService leads packets for a Service's address to a server, as kube-proxy does.
func (l *lab) toService(service, server netip.Addr) {
	l.Helper()
	conn, table := l.foreign("services")
	chain := conn.AddChain(&nftables.Chain{Table: table, Name: "all", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityNATDest})
	protocol, offset, family := byte(unix.NFPROTO_IPV4), uint32(16), uint32(unix.NFPROTO_IPV4)
	if server.Is6() {
		protocol, offset, family = unix.NFPROTO_IPV6, 24, unix.NFPROTO_IPV6
	}
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(service.BitLen() / 8)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: service.AsSlice()},
		&expr.Immediate{Register: 1, Data: server.AsSlice()}, &expr.NAT{Type: expr.NATTypeDestNAT, Family: family, RegAddrMin: 1},
	}})
	must(l, "make a Service", conn.Flush())
}

// TestOffloadedService: a connection to a Service's address reaches its server, and the answers come from that address, offloaded or not.
func TestOffloadedService(t *testing.T) {
	services := addrs("10.96.0.10", "fd00:96::10")
	families(t, func(t *testing.T, family int) {
		l := offloading(t)
		l.under(isolates("pod0", policy.Egress, only("pod1", port(identity.UDP, 80))))
		l.toService(services[family], l.pods[1].addresses[family])
		h := l.hold(l.between(l.pods[0].end, l.pods[1].end, family, identity.UDP, 80), 20000)
		must(t, "connect to the Service", unix.Connect(h.client, addressOf(netip.AddrPortFrom(services[family], 80))))
		carry := func(when string, want bool) {
			t.Helper()
			if there, back := delivers(t, h.client, h.server, want), delivers(t, h.server, h.client, want); there != want || back != want {
				t.Errorf("%s, a connection to a Service carries there %t, back %t", when, there, back)
			}
		}
		for range 3 {
			carry("at first", true)
		}
		l.dropAll()
		carry("past a rule that drops all", true)
		l.under(isolates("pod0", policy.Egress))
		carry("then", false)
	})
}

// TestOffloadManyDevices: the kernel refuses a message with 256 devices.
func TestOffloadManyDevices(t *testing.T) {
	if !canOffload(t) {
		t.Skip("NOT CHECKED here, but in the stage guest: this kernel has no flowtables")
	}
	ns := kithtest.NewNamespace(t)
	var devices []string
	kithtest.Inside(t, ns, func() {
		for i := range 256 {
			devices = append(devices, fmt.Sprintf("d%d", i))
			must(t, "add a device", netlink.LinkAdd(&netlink.Dummy{LinkAttrs: netlink.LinkAttrs{Name: devices[i]}}))
		}
	})
	must(t, "offload", openTable(t, ns).Offload(devices))
}
