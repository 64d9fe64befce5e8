package sockdiag

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	procNet = "/proc/thread-self/net/"
	// maxLinesForOnePort limits the search for one port. Such queries run in a pod's namespace, and the time to read
	// /proc/net/udp is quadratic in the number of sockets.
	maxLinesForOnePort = 4096
)

func listFromProc(q Query) ([]Socket, error) {
	name, known := map[uint8]string{unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp"}[q.Protocol]
	if !known {
		return nil, fmt.Errorf("list sockets of IP protocol %d: %w", q.Protocol, unix.ENOENT)
	}
	if q.Family == unix.AF_INET6 {
		name += "6"
	}
	f, err := os.Open(procNet + name)
	if errors.Is(err, fs.ErrNotExist) && q.Family == unix.AF_INET6 {
		_, err = os.Stat(procNet) // if only the file is missing, IPv6 is disabled
		return nil, err
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	all, err := parseProcTable(f, q)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", f.Name(), err)
	}
	return all, nil
}

// parseProcTable returns the sockets that q selects from a file such as /proc/net/udp6.
func parseProcTable(r io.Reader, q Query) (all []Socket, err error) {
	lines := bufio.NewScanner(r)
	lines.Scan() // the column headings
	for count := 1; lines.Scan(); count++ {
		s, ok := parseProcLine(lines.Text())
		switch {
		case !ok:
			return nil, fmt.Errorf("invalid socket %.120q", lines.Text())
		case q.States == listen && s.State == Established:
			return all, nil // the kernel lists all TCP listeners before the first connection
		case q.LocalPort != 0 && count > maxLinesForOnePort:
			return nil, fmt.Errorf("searching more than %d sockets needs the kernel modules tcp_diag and udp_diag", maxLinesForOnePort)
		case s.State&q.States != 0 && (q.LocalPort == 0 || q.LocalPort == s.Local.Port()):
			if all = append(all, s); len(all) == q.Limit {
				return all, nil
			}
		}
	}
	return all, lines.Err()
}

// parseProcLine reads the local address, the remote address and the state, which follow a slot number.
func parseProcLine(line string) (Socket, bool) {
	fields := strings.Fields(line)
	if len(fields) < 4 {
		return Socket{}, false
	}
	state, err := strconv.ParseUint(fields[3], 16, 8)
	s := Socket{Local: parseProcAddress(fields[1]), Remote: parseProcAddress(fields[2]), State: 1 << state, Interface: UnknownInterface}
	return s, err == nil && s.Local.IsValid() && s.Remote.IsValid()
}

// parseProcAddress decodes an address such as 0100007F:0035, or returns an invalid one. The kernel prints each 32 bits
// of the IP as a number in the host's byte order.
func parseProcAddress(text string) netip.AddrPort {
	ipText, portText, _ := strings.Cut(text, ":")
	raw, ipErr := hex.DecodeString(ipText)
	port, portErr := strconv.ParseUint(portText, 16, 16)
	if ipErr != nil || portErr != nil || len(raw)%4 != 0 {
		return netip.AddrPort{}
	}
	for word := range slices.Chunk(raw, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	ip, _ := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(ip.Unmap(), uint16(port))
}
