// Package neighborproxy responds to ARP requests and IPv6 neighbor solicitations for the next hop of the pods' default
// route (cni.Gateway).
//
// A pod never sends such requests, because it has a permanent neighbor entry. A virtual machine that is bridged to the
// pod's interface does. The kernel cannot respond without also letting pods fill the node's neighbor table, so the
// agent responds.
//
// Input: the node's attachments. Output: replies on their interfaces.
//
// Invariants:
//   - Nothing is learned from a request.
//   - Only the next hop is advertised, and only to the attachment's MAC address.
//   - Each interface has its own sockets and rate limit, so one pod cannot delay another's replies.
//
// Out of scope: DHCP, router advertisements, and source validation, which the policy table applies to a VM as to a pod.
package neighborproxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
)

// minRequestInterval is the minimum time between two requests that one socket handles.
const minRequestInterval = 20 * time.Millisecond

// Responder replies to ARP and NDP requests on pod interfaces, in the network namespace of the calling thread. The zero
// value is ready to use.
type Responder struct{ sockets map[socketKey]*os.File }

type socketKey struct {
	hostInterface string
	podIP         netip.Addr
	podMAC        cni.MAC
}

// Sync starts responding on the interfaces of the given attachments, and stops on all other interfaces.
func (r *Responder) Sync(attachments []cni.Attachment) error {
	old := r.sockets
	r.sockets = map[socketKey]*os.File{}
	var failed error
	for _, a := range attachments {
		for _, addr := range a.Addresses {
			e := socketKey{a.HostInterface, addr, a.PodMAC}
			if socket, open := old[e]; open {
				r.sockets[e] = socket
				delete(old, e)
			} else if a.Complete {
				failed = errors.Join(failed, r.start(e))
			}
		}
	}
	closeAsync(old)
	return failed
}

// Close stops responding on all interfaces.
func (r *Responder) Close() {
	closeAsync(r.sockets)
	r.sockets = nil
}

// closeAsync closes the sockets in the background. Closing a packet socket takes an RCU grace period, which adds up to
// seconds on a full node.
func closeAsync(sockets map[socketKey]*os.File) {
	for _, socket := range sockets {
		go func() { _ = socket.Close() }()
	}
}

func (r *Responder) start(e socketKey) error {
	link, err := netlink.LinkByName(e.hostInterface)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil // the sandbox has been deleted
	}
	if err != nil {
		return fmt.Errorf("look up %s: %w", e.hostInterface, err)
	}
	p := neighborProtocolFor(e.podIP)
	socket, err := openPacketSocket(link.Attrs().Index, p)
	if err != nil {
		return fmt.Errorf("open packet socket on %s: %w", e.hostInterface, err)
	}
	r.sockets[e] = socket
	go serveRequests(socket, p, e.podMAC)
	return nil
}

func openPacketSocket(index int, p neighborProtocol) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	filter := p.socketFilter()
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 4096),
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: index, Protocol: binary.NativeEndian.Uint16(p.etherType)}),
	); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "packet socket"), nil
}

// serveRequests replies to requests until the socket is closed. It ignores other errors, which are transient: the
// interface is down, or its queue is full.
func serveRequests(socket *os.File, p neighborProtocol, to cni.MAC) {
	for frame := make([]byte, maxCaptureBytes); ; time.Sleep(minRequestInterval) {
		n, err := socket.Read(frame)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		if reply := p.replyFrame(frame[:n], to); reply != nil {
			_, _ = socket.Write(reply)
		}
	}
}
