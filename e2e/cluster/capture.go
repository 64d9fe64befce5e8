package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// snapLen is the number of bytes captured per packet, enough for the outer headers and the ports.
const snapLen = 160

// Capture monitors every port of the underlay bridge, the network between the nodes. One socket receives all packets
// and counts them by class. A second socket receives only leaks, which are packets with a pod IP in the outer header,
// so that heavy traffic cannot overflow its buffer and hide a leak.
type Capture struct {
	allPackets, podPackets *packetSocket
	links                  *netlink.Handle
	linkNames              map[int]string // link names by index; empty if the link is not a veth
	podCIDRs               []netip.Prefix
	done                   chan struct{}
	readers                sync.WaitGroup
	mu                     sync.Mutex
	report                 CaptureReport
}

// CaptureReport is the result of a Capture.
type CaptureReport struct {
	Links       map[string]int // packets by link, both directions
	Classes     map[string]int // packets by protocol or service; each packet is counted once, where it enters the bridge
	LeakSamples []string       // descriptions of the first 100 packets with a pod IP in the outer header
	Leaks       int            // total number of packets with a pod IP in the outer header
	// packets that the socket for all traffic dropped, and that Links and Classes therefore lack
	Missed      int
	MissedLeaks int // packets that the socket for leaks dropped; Leaks is reliable only if this is 0
}

// String formats the report as human-readable tables.
func (r CaptureReport) String() string {
	var b strings.Builder
	table := func(title string, counts map[string]int) {
		fmt.Fprintf(&b, "%s:\n", title)
		var names []string
		for n := range counts {
			names = append(names, n)
		}
		sort.Slice(names, func(i, j int) bool { return counts[names[i]] > counts[names[j]] })
		for _, n := range names {
			fmt.Fprintf(&b, "  %-44s %9d\n", n, counts[n])
		}
	}
	table("packets by underlay link", r.Links)
	table("packets by class", r.Classes)
	fmt.Fprintf(&b, "packets with a pod address in the outer header: %d\n", r.Leaks)
	for _, e := range r.LeakSamples {
		fmt.Fprintf(&b, "  %s\n", e)
	}
	if r.Missed+r.MissedLeaks > 0 {
		fmt.Fprintf(&b, "not counted for lack of buffer: %d, of those with a pod address: %d\n", r.Missed, r.MissedLeaks)
	}
	return b.String()
}

// CheckEncrypted returns an error if a pod IP appeared in an outer header, if such packets may have been missed, or if
// no WireGuard packet was seen.
func (r CaptureReport) CheckEncrypted() error {
	switch {
	case r.Leaks > 0:
		return fmt.Errorf("%d packets had a pod IP in the outer header", r.Leaks)
	case r.MissedLeaks > 0:
		return fmt.Errorf("%d packets with a pod IP were not inspected because the capture buffer was full", r.MissedLeaks)
	case r.Classes[WireGuardClass] == 0:
		return errors.New("no WireGuard packet was seen")
	}
	return nil
}

// Capture starts capturing on the underlay.
func (c *Cluster) Capture() (*Capture, error) {
	k := &Capture{done: make(chan struct{}), linkNames: map[int]string{}, podCIDRs: c.PodCIDRs(), report: CaptureReport{Links: map[string]int{}, Classes: map[string]int{}}}
	var err error
	if k.links, err = netlinkHandleIn(c.underlayNetns()); err != nil {
		return nil, err
	}
	err = inNetns(c.underlayNetns(), func() error {
		if k.allPackets, err = openPacketSocket(acceptAllFilter()); err != nil {
			return err
		}
		k.podPackets, err = openPacketSocket(podIPFilter(k.podCIDRs))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", c.underlayNetns(), err)
	}
	k.readers.Go(func() { k.allPackets.read(k.done, k.countPacket) })
	k.readers.Go(func() { k.podPackets.read(k.done, k.recordLeak) })
	return k, nil
}

// Stop stops the capture and returns its report.
func (c *Capture) Stop() (CaptureReport, error) {
	// Let packets in flight arrive.
	time.Sleep(200 * time.Millisecond)
	missed, err1 := c.allPackets.drops()
	missedLeaks, err2 := c.podPackets.drops()
	close(c.done)
	c.readers.Wait()
	c.links.Close()
	err := errors.Join(err1, err2, unix.Close(c.allPackets.fd), unix.Close(c.podPackets.fd))
	c.report.Missed, c.report.MissedLeaks = missed, missedLeaks
	return c.report, err
}

func (c *Capture) countPacket(packet []byte, from *unix.SockaddrLinklayer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := c.linkName(from.Ifindex)
	if name == "" {
		return
	}
	c.report.Links[name]++
	if from.Pkttype != unix.PACKET_OUTGOING {
		c.report.Classes[parseFrame(packet).class()]++
	}
}

func (c *Capture) recordLeak(packet []byte, from *unix.SockaddrLinklayer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := c.linkName(from.Ifindex)
	if name == "" {
		return
	}
	c.report.Leaks++
	if len(c.report.LeakSamples) < 100 {
		line := fmt.Sprintf("%s link %s: %s", time.Now().Format("15:04:05.000"), name, parseFrame(packet))
		c.report.LeakSamples = append(c.report.LeakSamples, line)
	}
}

// linkName returns the name of the veth with the given index, or "" for other links. It looks up each index on first
// use, because a node that restarts during the capture gets a new link.
func (c *Capture) linkName(index int) string {
	name, known := c.linkNames[index]
	if !known {
		if link, err := c.links.LinkByIndex(index); err == nil && link.Type() == "veth" {
			name = link.Attrs().Name
		}
		c.linkNames[index] = name
	}
	return name
}

// packetSocket is an AF_PACKET socket.
type packetSocket struct{ fd int }

func openPacketSocket(filter []bpf.Instruction) (*packetSocket, error) {
	// Protocol 0 receives nothing until Bind, so no packet is queued before the filter is attached.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	s := &packetSocket{fd: fd}
	raw, err := bpf.Assemble(filter)
	if err != nil {
		return nil, err
	}
	program := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		program[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}); err != nil {
		return nil, fmt.Errorf("attach filter: %w", err)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20); err != nil {
		return nil, fmt.Errorf("enlarge buffer: %w", err)
	}
	// The receive timeout lets the reader check periodically whether it should stop.
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}); err != nil {
		return nil, fmt.Errorf("set timeout: %w", err)
	}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL)}); err != nil {
		return nil, fmt.Errorf("receive: %w", err)
	}
	return s, nil
}

func htons(v uint16) uint16 { return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v)) }

// read calls handle for each packet until done is closed.
func (s *packetSocket) read(done <-chan struct{}, handle func([]byte, *unix.SockaddrLinklayer)) {
	buf := make([]byte, maxPacketLen)
	for {
		select {
		case <-done:
			return
		default:
		}
		n, from, err := unix.Recvfrom(s.fd, buf, 0)
		if link, ok := from.(*unix.SockaddrLinklayer); ok && err == nil {
			handle(buf[:n], link)
		}
	}
}

// drops returns the number of packets that the kernel dropped because the socket's buffer was full.
func (s *packetSocket) drops() (int, error) {
	stats, err := unix.GetsockoptTpacketStats(s.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	if err != nil {
		return 0, fmt.Errorf("read drops: %w", err)
	}
	return int(stats.Drops), nil
}
