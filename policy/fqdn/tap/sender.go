package tap

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// packetSender delivers inspected DNS responses, whose originals the kernel dropped, by writing them to pod interfaces
// through a packet socket. This bypasses netfilter, which the responses have already traversed.
type packetSender struct {
	socket        int
	netlinkHandle *netlink.Handle

	mu       sync.Mutex
	macCache map[neighborKey]net.HardwareAddr
}

// neighborKey identifies a pod IP on an interface.
type neighborKey struct {
	ifindex int
	pod     netip.Addr
}

// errNoNeighbor means that the destination pod has no neighbor table entry, because the pod was deleted.
var errNoNeighbor = errors.New("the pod no longer has a neighbor entry")

func newPacketSender() (*packetSender, error) {
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	// A packet socket with protocol 0 receives no packets; this one is used only for sending.
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		links.Close()
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	// Bypass the qdisc with which the bandwidth plugin shapes a pod's traffic. Packets that waited there would use up
	// this socket's send buffer, and block the responses to all other pods.
	if err := unix.SetsockoptInt(socket, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1); err != nil {
		links.Close()
		return nil, fmt.Errorf("set up packet socket: %w", errors.Join(err, unix.Close(socket)))
	}
	return &packetSender{socket: socket, netlinkHandle: links, macCache: map[neighborKey]net.HardwareAddr{}}, nil
}

func (s *packetSender) close() error {
	s.netlinkHandle.Close()
	return unix.Close(s.socket)
}

func (s *packetSender) send(response capturedResponse) error {
	dns.SetUDPChecksum(response.packet)
	mac, err := s.lookupMAC(neighborKey{response.ifindex, response.pod})
	if err != nil {
		return err
	}
	address := &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_IP), Ifindex: response.ifindex, Halen: uint8(len(mac))}
	if response.pod.Is6() {
		address.Protocol = htons(unix.ETH_P_IPV6)
	}
	copy(address.Addr[:], mac)
	if err := unix.Sendto(s.socket, response.packet, 0, address); err != nil {
		return fmt.Errorf("send %d bytes on interface %d: %w", len(response.packet), response.ifindex, err)
	}
	return nil
}

func htons(n uint16) uint16 { return n<<8 | n>>8 }

// clearCache drops the cached MAC addresses, because the set of pods may have changed.
func (s *packetSender) clearCache() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.macCache)
}

// lookupMAC returns a pod's MAC address from the permanent neighbor entry that CNI ADD created. It caches the result,
// because each lookup makes the kernel scan the node's whole neighbor table.
func (s *packetSender) lookupMAC(at neighborKey) (net.HardwareAddr, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if mac := s.macCache[at]; mac != nil {
		return mac, nil
	}
	family := netlink.FAMILY_V4
	if at.pod.Is6() {
		family = netlink.FAMILY_V6
	}
	all, err := nldump.Retry(func() ([]netlink.Neigh, error) { return s.netlinkHandle.NeighList(at.ifindex, family) })
	if err != nil {
		return nil, fmt.Errorf("list neighbors of interface %d: %w", at.ifindex, err)
	}
	for _, n := range all {
		if have, ok := netip.AddrFromSlice(n.IP); ok && have.Unmap() == at.pod && len(n.HardwareAddr) == 6 {
			s.macCache[at] = n.HardwareAddr
			return n.HardwareAddr, nil
		}
	}
	return nil, errNoNeighbor
}
