//go:build kernel

package datapathtest

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

func defaultFastPathMarkMask() fastpath.Mask {
	return fastpath.Mask(config.Default().Policy.ConntrackMarkMask)
}

// resumeFastPath turns the fast path on again after a ruleset change, using the next unused generation number. Unlike
// the agent, it does so immediately, so that every test also exercises the fast path.
func (l *lab) resumeFastPath() {
	l.Helper()
	if l.fastPathOff {
		return
	}
	if len(l.unusedGenerations) == 0 {
		remaining, err := l.clearMarks(uint32(defaultFastPathMarkMask()))
		must(l, "clear the stamps", err)
		l.unusedGenerations = defaultFastPathMarkMask().UnusedGenerations(remaining)
	}
	must(l, "resume the fast path", l.table.Apply(l.Context(), ruleset.Transaction{SetRules: defaultFastPathMarkMask().Chains(l.unusedGenerations[0])}))
	l.unusedGenerations = l.unusedGenerations[1:]
}

func (l *lab) clearMarks(mask uint32) (remaining []uint32, err error) {
	kithtest.InNamespace(l, l.router.ns, func() { remaining, err = kernel.New("/proc/sys").ClearMarks(mask) })
	return remaining, err
}

// enforcerOptions returns the options that the agent gives its enforcer, with the fast path on.
func (l *lab) enforcerOptions(mask fastpath.Mask) enforce.Options {
	return enforce.Options{UnsupportedExprs: l.table.UnsupportedExprs(), FastPath: enforce.FastPath{Mask: uint32(mask), Drain: nft.Drain, ClearStamps: l.clearMarks}}
}

// conntrackMark returns the conntrack mark of a connection.
func (l *lab) conntrackMark(h socketPair) uint32 {
	l.Helper()
	local, err := unix.Getsockname(h.client)
	must(l, "read the client's port", err)
	family, port := netlink.InetFamily(unix.AF_INET), 0
	switch a := local.(type) {
	case *unix.SockaddrInet4:
		port = a.Port
	case *unix.SockaddrInet6:
		family, port = unix.AF_INET6, a.Port
	}
	entries, err := l.router.handle.ConntrackTableList(netlink.ConntrackTable, family)
	must(l, "list conntrack entries", err)
	for _, e := range entries {
		if int(e.Forward.SrcPort) == port && e.Forward.SrcIP.Equal(h.Source.AsSlice()) {
			return e.Mark
		}
	}
	l.Fatalf("%s has no conntrack entry", h)
	return 0
}

// expectTraffic sends a packet in each direction of the connections, and fails the test unless each is delivered (want
// is true) or dropped (want is false). It sends twice, because the second packet may take the fast path.
func (l *lab) expectTraffic(when string, want bool, conns ...socketPair) {
	l.Helper()
	for range 2 {
		for _, h := range conns {
			if there, back := isDelivered(l, h.client, h.server, want), isDelivered(l, h.server, h.client, want); there != want || back != want {
				l.Fatalf("%s: %s delivers requests: %t, replies: %t, want %t", when, h, there, back, want)
			}
		}
	}
}

// labAgent stands in for the agent: it runs a real enforcer that maintains the test network's nftables table.
type labAgent struct {
	*lab
	enforcer *enforce.Enforcer
	mask     fastpath.Mask
	stop     func()
}

// startAgent starts an enforcer on the lab's table, and returns when the policies are in the kernel and the fast path
// is on.
func (l *lab) startAgent(mask fastpath.Mask, policies ...policy.Policy) *labAgent {
	l.Helper()
	must(l, "close the table", l.table.Close())
	l.table = openTable(l, l.router.ns)
	a := &labAgent{lab: l, mask: mask, enforcer: enforce.New(slog.New(slog.DiscardHandler), l.table, l.enforcerOptions(mask))}
	ctx, cancel := context.WithCancel(l.Context())
	done := make(chan error)
	go func() { done <- a.enforcer.Run(ctx) }()
	a.stop = sync.OnceFunc(func() {
		cancel()
		must(l, "run the enforcer", <-done)
	})
	l.Cleanup(a.stop)
	a.enforcer.Update(func(c *compile.Compiler) {
		c.SetNetwork(l.network())
		c.ReplaceNamespaces(l.cluster().Namespaces)
		c.ReplacePods(l.cluster().Pods)
		c.ReplacePolicies(policies)
		c.ReplaceAttachments(l.attachments())
	})
	a.enforcer.MarkSynced()
	a.applyPolicies(policies...)
	return a
}

// applyPolicies replaces the policies, waits until the fast path is on again, and returns the fast path's new
// generation number.
func (a *labAgent) applyPolicies(policies ...policy.Policy) fastpath.Generation {
	a.Helper()
	must(a, "apply the policies", a.enforcer.Await(a.Context(), func(c *compile.Compiler) { c.ReplacePolicies(policies) }, func(*compile.Compiler) bool { return true }))
	// The deadline is long because the enforcer waits before it clears the conntrack marks again, and that wait grows
	// with the machine's load.
	for deadline := time.Now().Add(3 * time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if g := a.fastPathGeneration(); g != fastpath.Suspended {
			return g
		}
	}
	a.Fatal("the fast path does not resume")
	return fastpath.Suspended
}

// fastPathGeneration returns the fast path's current generation number in the kernel.
func (a *labAgent) fastPathGeneration() fastpath.Generation {
	a.Helper()
	reader, err := nft.OpenReader(nft.Option{NamespaceFD: int(a.router.ns)})
	must(a, "open a reader", err)
	defer reader.Close()
	found := ruleset.Ruleset{Chains: map[string]*ruleset.Chain{}}
	must(a, "read the fast path", reader.WithView(func(v *nft.View) (err error) {
		for _, c := range a.mask.Chains(fastpath.Suspended) {
			if c.Rules, err = v.Rules(c.Name); err != nil {
				return err
			}
			found.Chains[c.Name] = &c
		}
		return nil
	}))
	return a.mask.CurrentGeneration(found)
}

// addForeignTable queues the creation of a table that is not Kith's. The caller must flush the connection.
func (l *lab) addForeignTable(name string) (*nftables.Conn, *nftables.Table) {
	l.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(int(l.router.ns)))
	must(l, "connect", err)
	return conn, conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
}

// addServiceDNAT translates a Service IP to a server's IP, as kube-proxy does.
func (l *lab) addServiceDNAT(service, server netip.Addr) {
	l.Helper()
	conn, table := l.addForeignTable("services")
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
