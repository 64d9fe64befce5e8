//go:build kernel

package kithtest

import (
	"errors"
	"net"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// CanSetDontFragment reports whether an nftables rule can write the DF flag of an IPv4 header on this kernel. Since
// Linux 7.2 such a rule loads, but its evaluation stops at the write (nft_nh_write_ok_ip4). To detect that,
// CanSetDontFragment installs a rule that sets DF and then drops the packet: sending fails with EPERM only if
// evaluation got past the write.
func CanSetDontFragment(t testing.TB) (can bool) {
	t.Helper()
	InNamespace(t, NewNamespace(t), func() {
		var c nftables.Conn
		table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "try"})
		chain := c.AddChain(&nftables.Chain{
			Table: table, Name: "output", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityFilter,
		})
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Immediate{Register: 1, Data: []byte{0x40, 0}},
			&expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 6, Len: 2},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
		ready := errors.Join(c.Flush(), netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
		conn, err := net.Dial("udp4", "127.0.0.1:9")
		if err = errors.Join(ready, err); err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, err = conn.Write([]byte{0})
		if can = errors.Is(err, unix.EPERM); !can && err != nil {
			t.Fatal(err)
		}
	})
	if !can {
		t.Log("THIS KERNEL DOES NOT LET RULES SET DF: only the receiver rejects fragmented probes (TestFragmentedMTUProbesAreDropped)")
	}
	return can
}
