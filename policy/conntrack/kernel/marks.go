package kernel

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/conntrack"
)

const attrMarkMask = 21 // CTA_MARK_MASK

// ClearMarks resets to zero each conntrack mark whose set bits all lie within mask. A mark that also has bits outside
// mask belongs to other software and stays unchanged. ClearMarks then dumps the table again, and returns the distinct
// nonzero values of mark&mask that remain.
func (Table) ClearMarks(mask uint32) (remaining []uint32, err error) {
	socket, err := nl.Subscribe(unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("open conntrack socket: %w", err)
	}
	defer socket.Close()
	shared := map[int]*nl.SocketHandle{unix.NETLINK_NETFILTER: {Socket: socket}}
	err = forEachMarkedEntry(mask, func(mark uint32, key conntrack.EntryKey) {
		if mark&^mask != 0 {
			return
		}
		// Without NLM_F_CREATE, a CT_NEW request only updates an existing entry.
		req := newCtnetlinkRequest(nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_ACK, key.Family)
		req.Sockets = shared
		req.AddData(nl.NewRtAttr(nl.CTA_MARK, nl.BEUint32Attr(0)))
		req.AddData(nl.NewRtAttr(attrMarkMask, nl.BEUint32Attr(mask)))
		req.AddRawData([]byte(key.Attributes))
		// Ignore the error: the second dump reports any entry that was not updated.
		_, _ = req.Execute(unix.NETLINK_NETFILTER, 0)
	})
	if err != nil {
		return nil, err
	}
	values := map[uint32]struct{}{}
	err = forEachMarkedEntry(mask, func(mark uint32, _ conntrack.EntryKey) { values[mark&mask] = struct{}{} })
	return slices.Sorted(maps.Keys(values)), err
}

// forEachMarkedEntry calls do for each conntrack entry whose mark shares a bit with mask. An incomplete dump is an
// error.
func forEachMarkedEntry(mask uint32, do func(mark uint32, key conntrack.EntryKey)) error {
	err := dumpAllRequest().ExecuteIter(unix.NETLINK_NETFILTER, 0, func(msg []byte) bool {
		if len(msg) < nfnetlink.HeaderLen {
			return true
		}
		body := msg[nfnetlink.HeaderLen:]
		if mark := nfnetlink.ParseMark(body); mark&mask != 0 {
			do(mark, entryKey(msg[0], body))
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("list conntrack marks (kernel option CONFIG_NF_CT_NETLINK, module nf_conntrack_netlink): %w", err)
	}
	return nil
}
