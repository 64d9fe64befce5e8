package probe

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/overlay/path"
)

// laneSocket sends UDP packets into a chosen lane (WireGuard device), whichever lane the routes use. It is a packet
// socket, because a UDP socket cannot send IPv6 through a device that has no route to the destination.
type laneSocket struct {
	fd      int
	devices [path.Lanes]string
}

func openLaneSocket(devices [path.Lanes]string) (*laneSocket, error) {
	// With protocol 0, the socket receives nothing.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket for lane checks, which needs the capability NET_RAW: %w", err)
	}
	// Enlarge the send buffer. Packets that wait for one node's handshake are charged to the socket, and must not block
	// the packets for other nodes. The default size stays if this fails.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, laneSendBuffer)
	return &laneSocket{fd: fd, devices: devices}, nil
}

const laneSendBuffer = 16 << 20

// send sends one UDP packet on a lane. It ignores errors, because an unsent packet counts as lost. It looks up the
// device each time, because the device may have been recreated.
func (s *laneSocket) send(lane int, from, to netip.AddrPort, payload []byte) {
	device, err := unix.NewIfreq(s.devices[lane])
	if err != nil || unix.IoctlIfreq(s.fd, unix.SIOCGIFINDEX, device) != nil {
		return
	}
	protocol := uint16(unix.ETH_P_IP)
	if to.Addr().Is6() {
		protocol = unix.ETH_P_IPV6
	}
	_ = unix.Sendto(s.fd, encodeUDP(from, to, payload), 0, &unix.SockaddrLinklayer{
		Ifindex: int(device.Uint32()), Protocol: binary.NativeEndian.Uint16(bigEndian(protocol)),
	})
}

func (s *laneSocket) close() error { return unix.Close(s.fd) }

// encodeUDP returns an IPv4 or IPv6 packet that contains a UDP datagram.
func encodeUDP(from, to netip.AddrPort, payload []byte) []byte {
	const udpHeaderBytes, hopLimit = 8, 64
	addresses, length := slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice()), uint16(udpHeaderBytes+len(payload))
	udp := append(bigEndian(from.Port(), to.Port(), length, 0), payload...)
	binary.BigEndian.PutUint16(udp[6:], checksum.UDP(from.Addr(), to.Addr(), udp))
	if to.Addr().Is6() {
		return slices.Concat(bigEndian(6<<12, 0, length, unix.IPPROTO_UDP<<8|hopLimit), addresses, udp)
	}
	header := append(bigEndian(0x4500, uint16(ipv4UDPHeaderBytes+len(payload)), 0, 0, hopLimit<<8|unix.IPPROTO_UDP, 0), addresses...)
	binary.BigEndian.PutUint16(header[10:], checksum.Of(header))
	return append(header, udp...)
}

func bigEndian(words ...uint16) (b []byte) {
	for _, w := range words {
		b = binary.BigEndian.AppendUint16(b, w)
	}
	return b
}
