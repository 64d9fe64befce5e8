// Package reversepathtest installs the reverse path checks of host firewalls in a test's network namespace. It uses
// netlink, because the test guest has neither nft nor iptables. Only tests may import it.
package reversepathtest

import (
	"errors"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// Check is a rule that drops the packets of both IP families that fail a reverse path check.
type Check struct {
	Name        string
	Loose, Mark bool
	Forward     bool // the rule is in the forward hook instead of prerouting
	Priority    int32
	// IPTables is the table of an rpfilter match. If it is empty, the rule uses the fib expression.
	IPTables string
}

// Compatible returns the forms under which all of Kith's traffic must pass.
func Compatible() []Check {
	return []Check{
		{Name: "fib before defragmentation", Mark: true, Priority: -500},
		{Name: "fib at raw", Mark: true, Priority: -300},
		{Name: "fib after mangle", Mark: true, Priority: -140},
		{Name: "fib after DNAT", Mark: true, Priority: 10},
		{Name: "fib in forward", Mark: true, Forward: true, Priority: 10},
		{Name: "loose fib", Loose: true, Priority: 10},
		{Name: "loose fib with mark", Loose: true, Mark: true, Priority: 10},
		{Name: "rpfilter in raw", Mark: true, IPTables: "raw", Priority: -300},
		{Name: "rpfilter in mangle", Mark: true, IPTables: "mangle", Priority: -150},
		{Name: "loose rpfilter", Loose: true, IPTables: "raw", Priority: -300},
	}
}

// Conflicting returns the forms that cannot see Kith's packet mark, and that Kith must report.
func Conflicting() []Check {
	return []Check{
		{Name: "fib after raw without mark", Priority: -290},
		{Name: "fib after DNAT without mark", Priority: 10},
		{Name: "fib in forward without mark", Forward: true, Priority: 10},
		{Name: "fib before Kith's mark", Mark: true, Priority: -200000},
		{Name: "rpfilter in raw without mark", IPTables: "raw", Priority: -300},
		{Name: "rpfilter in mangle without mark", IPTables: "mangle", Priority: -150},
	}
}

// Install adds the check to the network namespace with the given file descriptor, until the test ends.
func (f Check) Install(tb testing.TB, namespace int) {
	tb.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(namespace))
	if err != nil {
		tb.Fatal(err)
	}
	tables := []*nftables.Table{{Family: nftables.TableFamilyINet, Name: "reverse_path"}}
	if f.IPTables != "" {
		tables = []*nftables.Table{{Family: nftables.TableFamilyIPv4, Name: f.IPTables}, {Family: nftables.TableFamilyIPv6, Name: f.IPTables}}
	}
	for _, table := range tables {
		chain := &nftables.Chain{
			Table: conn.AddTable(table), Name: "check", Type: nftables.ChainTypeFilter,
			Hooknum: nftables.ChainHookPrerouting, Priority: new(nftables.ChainPriority(f.Priority)),
		}
		if f.Forward {
			chain.Hooknum = nftables.ChainHookForward
		}
		conn.AddRule(&nftables.Rule{Table: table, Chain: conn.AddChain(chain), Exprs: append(f.matchFailure(), &expr.Verdict{Kind: expr.VerdictDrop})})
	}
	if err := conn.Flush(); f.Forward && errors.Is(err, unix.EOPNOTSUPP) {
		tb.Log("this kernel has no reverse path checks in the forward hook, so the test checks in prerouting")
		f.Forward = false
		f.Install(tb, namespace)
		return
	} else if err != nil {
		tb.Fatalf("install %s: %v", f.Name, err)
	}
	tb.Cleanup(func() {
		for _, table := range tables {
			conn.DelTable(table)
		}
		if err := conn.Flush(); err != nil {
			tb.Errorf("remove %s: %v", f.Name, err)
		}
	})
}

func (f Check) matchFailure() []expr.Any {
	if f.IPTables == "" {
		return []expr.Any{
			&expr.Fib{Register: 1, FlagSADDR: true, FlagIIF: !f.Loose, FlagMARK: f.Mark, ResultOIF: true, FlagPRESENT: true},
			&expr.Cmp{Register: 1, Data: []byte{0}},
		}
	}
	const loose, validMark, invert = 1 << 0, 1 << 1, 1 << 3 // the flags of struct xt_rpfilter_info
	info := xt.Unknown{0: invert, 7: 0}
	if f.Loose {
		info[0] |= loose
	}
	if f.Mark {
		info[0] |= validMark
	}
	return []expr.Any{&expr.Match{Name: "rpfilter", Info: &info}}
}
