//go:build kernel

package agent

import (
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
)

// TestPacketsThatOtherSoftwareMarksStayInTunnel changes the mark of local packets, as a rule in the mangle table does.
// The kernel then looks their route up again, and before Linux 5.13 that lookup has no protocol.
//
//kith:guest
func TestPacketsThatOtherSoftwareMarksStayInTunnel(t *testing.T) {
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	mustDo(t, "add the rule", l.client.do(func() error {
		var conn nftables.Conn
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "other"})
		chain := conn.AddChain(&nftables.Chain{
			Table: table, Name: "output", Type: nftables.ChainTypeRoute, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityMangle,
		})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(1)}, &expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true},
		}})
		return conn.Flush()
	}))
	readable := l.startPlaintextCounter()
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, plaintextMarker)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}
