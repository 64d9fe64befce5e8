// Package kernel reads and deletes conntrack entries through ctnetlink, in the network namespace of the calling thread.
// Package conntrack decides which entries to delete.
//
// Invariants:
//   - Dumps are streamed one message at a time. The netlink library's list functions would hold the whole table in
//     memory, at several hundred bytes for each of 250,000 or more entries.
//   - Entries are deleted by tuple and conntrack ID, so a newer connection with the same tuple survives. The ID depends
//     on the entry's memory address, so the exception is a newer entry that reuses the same memory.
//   - Malformed messages are skipped.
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

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/policy/conntrack"
)

// Table accesses the conntrack table in the network namespace of the thread that calls its methods.
type Table struct {
	// BeforeDelete, if set, is called for each entry that DeleteByIP deletes.
	BeforeDelete func(conntrack.Connection)

	procSys string
}

// New returns a Table that reads the conntrack sysctls below procSys, usually /proc/sys.
func New(procSys string) Table { return Table{procSys: procSys} }

// Usage returns the current and the maximum number of conntrack entries. Callers must poll, because the kernel sends
// events only for individual connections, not for table usage.
func (t Table) Usage() (count, capacity int, err error) {
	for _, f := range []struct {
		name string
		to   *int
	}{{"nf_conntrack_count", &count}, {"nf_conntrack_max", &capacity}} {
		text, err := readSysctl(filepath.Join(t.procSys, "net/netfilter", f.name))
		if errors.Is(err, os.ErrNotExist) {
			return 0, 0, conntrack.ErrUnavailable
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

// readSysctl reads a short value with three system calls. os.ReadFile needs ten, and Usage is called every second.
func readSysctl(path string) ([]byte, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	text := make([]byte, 32)
	n, err := unix.Read(fd, text)
	return text[:max(n, 0)], err
}

// Each calls do for every conntrack entry. The second argument of do builds the entry's key, and is valid only during
// that call.
func (Table) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	return dump(dumpAllRequest(), do)
}

// Delete deletes the given entries and returns how many of them still existed.
func (Table) Delete(keys []conntrack.EntryKey) (int, error) {
	if len(keys) == 0 {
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
	for _, n := range keys {
		req := newCtnetlinkRequest(nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK, n.Family)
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
		return deleted, fmt.Errorf("delete %d of %d conntrack entries: %w", failed, len(keys), last)
	}
	return deleted, nil
}

const (
	// maxDeleteBatch limits the number of entries deleted between two dumps.
	maxDeleteBatch = 1 << 14
	// dumpOverheadEntries is the fixed cost of a dump, expressed as the number of entries that could be transferred in
	// the same time. Even a filtered dump has this cost, because the kernel walks all hash buckets. DeleteByIP uses it to
	// choose between several filtered dumps and one full dump.
	dumpOverheadEntries = 4096
)

// DeleteByIP deletes all entries whose client or server is one of addresses. If it returns nil, none remain, unless new
// packets have created more.
func (t Table) DeleteByIP(addresses []netip.Addr) error {
	toDelete := map[netip.Addr]bool{}
	for _, a := range addresses {
		toDelete[a.Unmap()] = true
	}
	requests := filteredDumpRequests(toDelete)
	if count, _, err := t.Usage(); err == nil && count < (len(requests)-1)*dumpOverheadEntries {
		requests = []*nl.NetlinkRequest{dumpAllRequest()}
	}
	take := func(c conntrack.Connection) bool {
		matches := toDelete[c.ClientIP] || toDelete[c.ServerIP]
		if matches {
			if t.BeforeDelete != nil {
				t.BeforeDelete(c)
			}
		}
		return matches
	}
	for _, req := range requests {
		if err := t.deleteMatching(req, take); err != nil {
			return err
		}
	}
	return nil
}

// DeleteRedirected deletes each DNATed entry for which the callback reserved returns true. The callback receives the
// entry's protocol and its original destination (before DNAT).
func (t Table) DeleteRedirected(reserved func(protocol uint8, destination netip.AddrPort) bool) error {
	return t.deleteMatching(dumpAllRequest(), func(c conntrack.Connection) bool {
		return c.RedirectedFrom.IsValid() && reserved(c.Class.Protocol, c.RedirectedFrom)
	})
}

// DeleteMatching deletes each entry for which matches returns true.
func (t Table) DeleteMatching(matches func(conntrack.Connection) bool) error {
	return t.deleteMatching(dumpAllRequest(), matches)
}

// deleteMatching runs the dump request req and deletes the entries that match. It collects at most maxDeleteBatch
// entries per dump, and repeats the dump if it reached that limit.
func (t Table) deleteMatching(req *nl.NetlinkRequest, matches func(conntrack.Connection) bool) error {
	for {
		var keys []conntrack.EntryKey
		err := dump(req, func(c conntrack.Connection, name func() conntrack.EntryKey) {
			if len(keys) < maxDeleteBatch && matches(c) {
				keys = append(keys, name())
			}
		})
		if err != nil {
			return err
		}
		deleted, err := t.Delete(keys)
		if err != nil {
			return err
		}
		if len(keys) < maxDeleteBatch || deleted == 0 {
			return nil
		}
	}
}

// dump sends req and calls do for each entry in the response.
func dump(req *nl.NetlinkRequest, do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	err := req.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(msg []byte) bool {
		if c, name, ok := parse(msg); ok {
			do(c, name)
		}
		return true
	})
	switch {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EPROTONOSUPPORT), errors.Is(err, unix.EOPNOTSUPP):
		return fmt.Errorf("list conntrack entries: %w (%w)", conntrack.ErrUnavailable, err)
	case err != nil && !errors.Is(err, netlink.ErrDumpInterrupted):
		return fmt.Errorf("list conntrack entries: %w", err)
	}
	return nil
}

// LocalIPs returns the IPs of the interfaces in this network namespace. Connections from these IPs belong to the node.
func (Table) LocalIPs() ([]netip.Addr, error) {
	all, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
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

func newCtnetlinkRequest(operation, flags int, family uint8) *nl.NetlinkRequest {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|operation, flags)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: family, Version: nl.NFNETLINK_V0})
	return req
}

func dumpAllRequest() *nl.NetlinkRequest {
	return newCtnetlinkRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_UNSPEC)
}

// ctnetlink constants that the netlink library does not define.
const (
	attrFilter         = 25 // CTA_FILTER
	attrFilterOrig     = 1  // CTA_FILTER_ORIG_FLAGS
	attrFilterReply    = 2  // CTA_FILTER_REPLY_FLAGS
	filterFlagSourceIP = 1  // CTA_FILTER_F_CTA_IP_SRC
)

// filteredDumpRequests returns the narrowest dump requests that together return all entries involving the given IPs.
// IPv6 entries are dumped without an address filter, because a kernel bug inverts the IPv6 address comparison
// (ctnetlink_filter_match_tuple, as of Linux 6.18).
func filteredDumpRequests(addresses map[netip.Addr]bool) (all []*nl.NetlinkRequest) {
	ipv6 := false
	for a := range addresses {
		if a.Is6() {
			ipv6 = true
			continue
		}
		all = append(all, dumpBySourceRequest(conntrack.Owner{Address: a, Side: conntrack.ClientSide}), dumpBySourceRequest(conntrack.Owner{Address: a, Side: conntrack.ServerSide}))
	}
	if ipv6 {
		all = append(all, newCtnetlinkRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_INET6))
	}
	return all
}

// dumpBySourceRequest returns a request for the entries whose original source (for a client) or reply source (for a
// server) is the IPv4 address of h. Kernels before 5.8 ignore the filter and return more entries.
func dumpBySourceRequest(h conntrack.Owner) *nl.NetlinkRequest {
	tuple, flags := nl.CTA_TUPLE_ORIG, attrFilterOrig
	if h.Side == conntrack.ServerSide {
		tuple, flags = nl.CTA_TUPLE_REPLY, attrFilterReply
	}
	req := newCtnetlinkRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_INET)
	at := nl.NewRtAttr(unix.NLA_F_NESTED|tuple, nil)
	at.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil).AddRtAttr(nl.CTA_IP_V4_SRC, h.Address.AsSlice())
	req.AddData(at)
	filter := nl.NewRtAttr(unix.NLA_F_NESTED|attrFilter, nil)
	filter.AddRtAttr(flags, nl.Uint32Attr(filterFlagSourceIP))
	req.AddData(filter)
	return req
}
