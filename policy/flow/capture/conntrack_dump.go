package capture

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/flow"
)

// The range of TCP states in which data can flow in at least one direction: ESTABLISHED, FIN_WAIT and CLOSE_WAIT
// (linux/netfilter/nf_conntrack_tcp.h).
const tcpEstablished, tcpCloseWait = 3, 5

// DumpConntrack calls handle for each entry of the conntrack table, without holding the table in memory.
func DumpConntrack(handle func(flow.ConntrackEntry)) error {
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_UNSPEC, Version: nl.NFNETLINK_V0})
	err := request.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
		if len(message) < nfnetlink.HeaderLen {
			return true
		}
		if e := nfnetlink.ParseEntry(message[nfnetlink.HeaderLen:]); e.Valid() {
			// The kernel omits the state of a connection that is offloaded to a flowtable.
			open := e.Original.Protocol != unix.IPPROTO_TCP || e.Offloaded || e.TCPState >= tcpEstablished && e.TCPState <= tcpCloseWait
			handle(flow.ConntrackEntry{Connection: connectionFromEntry(e), Answered: e.SeenReply, Open: open})
		}
		return true
	})
	if err != nil && !errors.Is(err, nl.ErrDumpInterrupted) {
		return fmt.Errorf("list conntrack entries: %w", err)
	}
	return nil
}
