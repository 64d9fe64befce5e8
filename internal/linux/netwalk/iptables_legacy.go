package netwalk

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The socket options of ip_tables and ip6_tables, and offsets in struct ipt_getinfo and struct ipt_get_entries.
const (
	sockoptGetInfo    = 64
	sockoptGetEntries = 65

	tableNameSize      = 32
	offsetValidHooks   = 32
	offsetHookEntries  = 36
	offsetHookPolicies = 56
	offsetTableSize    = 80
	getinfoSize        = 84
	offsetEntries      = 40
)

// HasLegacyChain reports whether an iptables-legacy table of either IP family has the given user-defined chain, in the
// network namespace of the calling thread.
func HasLegacyChain(table, chain string) (bool, error) {
	// A user-defined chain starts with an ERROR target: the target's name and revision in 30 bytes, then the chain's
	// name.
	header := append(zeroPadded([]byte("ERROR"), 30), chain+"\x00"...)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		tables, err := readLegacyTables(family)
		if err != nil {
			return false, fmt.Errorf("read iptables-legacy: %w", err)
		}
		if slices.ContainsFunc(tables, func(t legacyTable) bool { return t.name == table && bytes.Contains(t.entries, header) }) {
			return true, nil
		}
	}
	return false, nil
}

// LegacyDNATTargets returns the IPs to which iptables-legacy translates in the chains with one of the prefixes.
func LegacyDNATTargets(chainPrefixes ...string) (ips []netip.Addr, err error) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		table, err := LegacyNATTable(family)
		if err != nil {
			return ips, fmt.Errorf("read iptables-legacy: %w", err)
		}
		layout, isSelected := legacyLayoutOf(family), false
		entries, err := layout.split(table[min(len(table), offsetEntries):])
		if err != nil {
			return ips, fmt.Errorf("read iptables-legacy: %w", err)
		}
		for _, e := range entries {
			data := e.target[offsetExtensionData:]
			if name := extensionName(e.target); name == "ERROR" { // the head of a user-defined chain
				isSelected = slices.ContainsFunc(chainPrefixes, func(p string) bool { return bytes.HasPrefix(data, []byte(p)) })
			} else if name == "DNAT" && isSelected {
				_, address, _ := natRangeOffsets(uint32(e.target.u8(offsetExtensionRevision)))
				ip, _ := netip.AddrFromSlice(data.field(address, layout.addressSize))
				ips = append(ips, ip)
			}
		}
	}
	return ips, nil
}

// legacyTable is an iptables-legacy table, as a struct ipt_getinfo and a struct ipt_get_entries.
type legacyTable struct {
	name          string
	info, entries cStruct
}

// readLegacyTables returns the iptables-legacy tables that exist, except those named. It creates none.
func readLegacyTables(family uint8, except ...string) (tables []legacyTable, err error) {
	file, level := "ip_tables_names", unix.SOL_IP
	if family == unix.AF_INET6 {
		file, level = "ip6_tables_names", unix.SOL_IPV6
	}
	names, err := os.ReadFile("/proc/thread-self/net/" + file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if len(names) == 0 {
		return nil, err
	}
	fd, err := unix.Socket(int(family), unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	for name := range strings.FieldsSeq(string(names)) {
		if slices.Contains(except, name) {
			continue
		}
		t, err := readLegacyTable(fd, level, name)
		if err != nil {
			return nil, fmt.Errorf("table %s: %w", name, err)
		}
		tables = append(tables, t)
	}
	return tables, nil
}

func readLegacyTable(fd, level int, name string) (legacyTable, error) {
	for {
		info := cStruct(zeroPadded([]byte(name), getinfoSize))
		if err := getsockopt(fd, level, sockoptGetInfo, info); err != nil {
			return legacyTable{}, err
		}
		entries := cStruct(zeroPadded([]byte(name), offsetEntries+int(info.u32(offsetTableSize))))
		copy(entries[tableNameSize:], info[offsetTableSize:])
		err := getsockopt(fd, level, sockoptGetEntries, entries)
		if !errors.Is(err, unix.EAGAIN) { // EAGAIN means that the table was replaced between the two calls
			return legacyTable{name, info, entries}, err
		}
	}
}

// getsockopt calls getsockopt(2) with a buffer that is both input and output, which no wrapper in x/sys supports.
func getsockopt(fd, level, option int, buffer []byte) error {
	size := uint32(len(buffer))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(level), uintptr(option),
		uintptr(unsafe.Pointer(&buffer[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
