// Package kernel reads the kernel's table of connections, counts what is in it, and deletes from it: the edge of package
// conntrack.
//
// Input: the network namespace of the calling thread. Output: how full the table is; its connections, one after the other;
// connections that are gone from it.
//
// Invariants: a dump is never held in memory whole, as the functions of the netlink library do that parse it (some hundred
// bytes for each of a quarter of a million connections, or of many more): each message is handed on and dropped. What is
// deleted is the connection that was seen, by the kernel's identifier, and not a later one with the same addresses and ports
// (unless it came to lie in the same place of the kernel's memory). A message that cannot be read is skipped.
//
// Out of scope: who holds too much, and what follows.
package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/conntrack"
)

// Table is the table of the network namespace of the thread that calls its methods.
type Table struct{ procSys string }

// New reads what the table can hold below this folder, usually /proc/sys.
func New(procSys string) Table { return Table{procSys} }

// Fill returns how many connections the table holds and can hold. There is no event for the number: the kernel could only
// send one for each connection.
func (t Table) Fill() (count, capacity int, err error) {
	for _, f := range []struct {
		name string
		to   *int
	}{{"nf_conntrack_count", &count}, {"nf_conntrack_max", &capacity}} {
		text, err := os.ReadFile(filepath.Join(t.procSys, "net/netfilter", f.name))
		if errors.Is(err, os.ErrNotExist) {
			return 0, 0, conntrack.ErrAbsent
		}
		if err != nil {
			return 0, 0, fmt.Errorf("read conntrack table usage: %w", err)
		}
		if *f.to, err = strconv.Atoi(strings.TrimSpace(string(text))); err != nil {
			return 0, 0, fmt.Errorf("read conntrack table usage: %w", err)
		}
	}
	return count, capacity, nil
}

// Each hands on all connections. The name is made when it is asked for, during the call only.
func (Table) Each(do func(conntrack.Connection, func() conntrack.Name)) error {
	return dump(everything(), do)
}

// Delete deletes connections, and returns how many were still there.
func (Table) Delete(names []conntrack.Name) (int, error) {
	if len(names) == 0 {
		return 0, nil
	}
	socket, err := nl.Subscribe(unix.NETLINK_NETFILTER)
	if err != nil {
		return 0, fmt.Errorf("open conntrack socket: %w", err)
	}
	defer socket.Close()
	shared := map[int]*nl.SocketHandle{unix.NETLINK_NETFILTER: {Socket: socket}}
	deleted, failed := 0, 0
	var last error
	for _, n := range names {
		req := request(nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK, n.Family)
		req.Sockets = shared
		req.AddRawData([]byte(n.Attributes))
		switch _, err := req.Execute(unix.NETLINK_NETFILTER, 0); {
		case err == nil:
			deleted++
		case !errors.Is(err, unix.ENOENT):
			failed, last = failed+1, err
		}
	}
	if failed > 0 {
		return deleted, fmt.Errorf("delete %d of %d conntrack entries: %w", failed, len(names), last)
	}
	return deleted, nil
}

const (
	// mostAtOnce bounds how many connections are deleted between two dumps.
	mostAtOnce = 1 << 14
	// perWalk is how many connections the kernel hands over in the time that it takes to walk through all buckets of its table, as it does
	// for each dump, however little that asks for.
	perWalk = 4096
)

// DeleteOf deletes all connections that one of the addresses opened or answers. They are gone when it returns without an
// error, as long as no packet makes new ones.
func (t Table) DeleteOf(addresses []netip.Addr) error {
	gone := map[netip.Addr]bool{}
	for _, a := range addresses {
		gone[a.Unmap()] = true
	}
	requests := narrowest(gone)
	if count, _, err := t.Fill(); err == nil && count < (len(requests)-1)*perWalk {
		requests = []*nl.NetlinkRequest{everything()}
	}
	for _, req := range requests {
		if err := t.deleteMatching(req, func(c conntrack.Connection) bool { return gone[c.Opener] || gone[c.Answerer] }); err != nil {
			return err
		}
	}
	return nil
}

// DeleteRedirected deletes the connections that DNAT has diverted from a destination for which reserved returns true.
func (t Table) DeleteRedirected(reserved func(protocol uint8, destination netip.AddrPort) bool) error {
	return t.deleteMatching(everything(), func(c conntrack.Connection) bool {
		return c.RedirectedFrom.IsValid() && reserved(c.Class.Protocol, c.RedirectedFrom)
	})
}

// deleteMatching deletes the matching connections among those that the kernel answers to a request.
func (t Table) deleteMatching(req *nl.NetlinkRequest, matches func(conntrack.Connection) bool) error {
	for {
		var names []conntrack.Name
		err := dump(req, func(c conntrack.Connection, name func() conntrack.Name) {
			if matches(c) && len(names) < mostAtOnce {
				names = append(names, name())
			}
		})
		if err != nil {
			return err
		}
		deleted, err := t.Delete(names)
		if err != nil {
			return err
		}
		if len(names) < mostAtOnce || deleted == 0 {
			return nil
		}
	}
}

// dump hands on what the kernel answers to a request.
func dump(req *nl.NetlinkRequest, do func(conntrack.Connection, func() conntrack.Name)) error {
	err := req.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(msg []byte) bool {
		if c, name, ok := parse(msg); ok {
			do(c, name)
		}
		return true
	})
	switch {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EPROTONOSUPPORT), errors.Is(err, unix.EOPNOTSUPP):
		return fmt.Errorf("list conntrack entries: %w (%w)", conntrack.ErrAbsent, err)
	case err != nil && !errors.Is(err, netlink.ErrDumpInterrupted):
		return fmt.Errorf("list conntrack entries: %w", err)
	}
	return nil
}

// Own are the addresses of this network namespace's interfaces: what they open, the node itself opens.
func (Table) Own() ([]netip.Addr, error) {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("list the node's addresses: %w", err)
	}
	var out []netip.Addr
	for _, a := range all {
		if addr, ok := netip.AddrFromSlice(a.IP); ok {
			out = append(out, addr.Unmap())
		}
	}
	return out, nil
}

func request(operation, flags int, family uint8) *nl.NetlinkRequest {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|operation, flags)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: family, Version: nl.NFNETLINK_V0})
	return req
}

func everything() *nl.NetlinkRequest {
	return request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_UNSPEC)
}

// What the netlink library does not have of the kernel's header.
const (
	attrFilter      = 25 // CTA_FILTER
	attrFilterOrig  = 1  // CTA_FILTER_ORIG_FLAGS
	attrFilterReply = 2  // CTA_FILTER_REPLY_FLAGS
	filterSource    = 1  // CTA_FILTER_F_CTA_IP_SRC
)

// narrowest returns the requests that are answered with the connections of the addresses, and with the fewest others. For IPv6 the kernel
// takes a filter for its opposite (Linux 6.18, ctnetlink_filter_match_tuple), so that is not used there.
func narrowest(addresses map[netip.Addr]bool) (all []*nl.NetlinkRequest) {
	ipv6 := false
	for a := range addresses {
		if a.Is6() {
			ipv6 = true
			continue
		}
		all = append(all, of(conntrack.Holder{Address: a, Side: conntrack.Opens}), of(conntrack.Holder{Address: a, Side: conntrack.Answers}))
	}
	if ipv6 {
		all = append(all, request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_INET6))
	}
	return all
}

// of asks for the connections of which an IPv4 address is the source, in the original direction or the reply's. The kernel may
// answer with more: before 5.8 it does not know the filter.
func of(h conntrack.Holder) *nl.NetlinkRequest {
	tuple, flags := nl.CTA_TUPLE_ORIG, attrFilterOrig
	if h.Side == conntrack.Answers {
		tuple, flags = nl.CTA_TUPLE_REPLY, attrFilterReply
	}
	req := request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_INET)
	at := nl.NewRtAttr(unix.NLA_F_NESTED|tuple, nil)
	at.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil).AddRtAttr(nl.CTA_IP_V4_SRC, h.Address.AsSlice())
	req.AddData(at)
	filter := nl.NewRtAttr(unix.NLA_F_NESTED|attrFilter, nil)
	filter.AddRtAttr(flags, nl.Uint32Attr(filterSource))
	req.AddData(filter)
	return req
}
