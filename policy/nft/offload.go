package nft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Nearly every packet belongs to an open connection, and gets the same answer as the one before. A flowtable of the kernel takes
// such packets from the device where they come in to that where they leave, past all rules
// (https://docs.kernel.org/networking/nf_flowtable.html). A table of its own holds ours, with the rule that fills it.
//
// Each transaction of ours deletes that table in the same batch, so the next packet of every connection meets the new rules. The
// kernel deletes it, too, when the socket closes that it belongs to (NFT_TABLE_F_OWNER): without an agent, or with one that
// does not know of it, every packet is judged.
const (
	offloadTable = "kith_offload"
	// offloadAfter is how many packets of a connection are judged until it is offloaded, on average: to offload one costs as much
	// as ten packets, and most connections are short.
	offloadAfter = 16
	// maxDevices is what the kernel takes in one message: one fewer than NFT_NETDEVICE_MAX.
	maxDevices = 255
)

// CanOffload returns why this kernel has no flowtables, or nil.
func CanOffload() error {
	s, err := dial(0)
	if err != nil {
		return err
	}
	defer s.conn.Close()
	var made error
	judged := s.judge(func(conn *nftables.Conn) { made = addOffload(conn, nil, offloadAfter) })
	if err := errors.Join(made, judged); err != nil {
		return fmt.Errorf("flowtables are unavailable (kernel options CONFIG_NF_FLOW_TABLE_INET, CONFIG_NFT_FLOW_OFFLOAD, CONFIG_NFT_FIB_INET, CONFIG_NFT_NUMGEN): %w", err)
	}
	return nil
}

// Offload has open connections between these devices pass the rules by, until the next Apply. A device that is not there is an
// error, and changes nothing.
func (t *Table) Offload(devices []string) error {
	t.endOffload()
	err := addOffload(t.conn, devices, t.offloadAfter)
	if err == nil {
		err = t.conn.Flush()
		var f *failure
		// Of a batch that the kernel has not refused, nobody knows whether it was taken when the answer is lost.
		t.offloads = t.offloads || !errors.As(err, &f) || f.cause != nil
	}
	if err != nil {
		return fmt.Errorf("offload connections between %v: %w", devices, errors.Join(t.explain(err), t.encode()))
	}
	return nil
}

// endOffload puts the deletion of the flowtable into the next batch.
func (t *Table) endOffload() {
	if t.offloads {
		table := t.conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: offloadTable})
		t.conn.DelTable(table)
	}
}

// addOffload makes the table. Its chain comes last, when nobody on the node has dropped the packet.
func addOffload(conn *nftables.Conn, devices []string, after uint32) error {
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: offloadTable})
	set, err := kernelSet(table, ruleset.SetSpec{Name: "devices", Key: []ruleset.Type{ruleset.TypeIfName}})
	if err != nil {
		return err
	}
	elements := make([]nftables.SetElement, 0, len(devices))
	for _, name := range devices {
		elements = append(elements, nftables.SetElement{Key: []byte(ruleset.InterfaceKey(name).Low)})
	}
	if err := conn.AddSet(set, elements); err != nil {
		return err
	}
	flowtable := &nftables.Flowtable{Table: table, Name: "open", Flags: nftables.FlowtableFlagsCounter}
	conn.AddFlowtable(flowtable)
	for some := range slices.Chunk(devices, maxDevices) {
		flowtable.Devices = some
		conn.AddFlowtable(flowtable)
	}
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: "forward", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityLast,
	})
	// Of a connection by IPVS no more than answers can come here, and a flowtable would not translate its packets: so a packet of the
	// original direction must be seen. The kernel sends answers back to where that packet came from, whatever routes say: while two
	// nodes change from one of the mesh's devices to the other, that would be the wrong one.
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Numgen{Register: 1, Modulus: after, Type: unix.NFT_NG_RANDOM}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: make([]byte, 4)},
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0}},
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(expr.CtStateBitESTABLISHED)},
		&expr.Fib{Register: 1, ResultOIF: true, FlagSADDR: true, FlagIIF: true}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID},
		&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID},
		&expr.FlowOffload{Name: flowtable.Name},
	}})
	return nil
}

// isOffload says whether a message that makes or deletes a table is about that of the flowtable.
func isOffload(m netlink.Message) bool {
	all := attributes(m.Data[sizeofNfgenmsg:])
	return len(all) > 0 && text(all[0].data) == offloadTable
}
