package wireguard

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linkwatch"
	"github.com/kithnet/kith/overlay"
)

// Interfaces says what addresses this node has.
type Interfaces struct {
	watch *linkwatch.Watcher // nil: the kernel is asked each time

	mu    sync.Mutex
	last  []overlay.Placed
	heard uint64 // of the watch, before last was read
}

// Interfaces returns some that list all of the node's, one for each pod, only after the kernel has reported a change. They need Run.
func (d *Device) Interfaces() *Interfaces { return &Interfaces{watch: d.watch} }

// ipvsInterface is where kube-proxy puts the addresses of all Services in its IPVS mode: they are no node's.
const ipvsInterface = "kube-ipvs0"

// Addresses returns those of this node's interfaces, with the interfaces' names. IPv6's temporary addresses come last.
func (i *Interfaces) Addresses() (_ []overlay.Placed, err error) {
	if i.watch == nil {
		return listAddresses()
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if heard := i.watch.Revision(); i.last == nil || heard != i.heard {
		i.heard = heard
		i.last, err = listAddresses()
	}
	return slices.Clone(i.last), err
}

func listAddresses() ([]overlay.Placed, error) {
	all, err := uninterrupted(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w", err)
	}
	links, err := uninterrupted(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list local interfaces: %w", err)
	}
	names := make(map[int]string, len(links))
	for _, link := range links {
		names[link.Attrs().Index] = link.Attrs().Name
	}
	var out, temporary []overlay.Placed
	for _, address := range all {
		ip, ok := netip.AddrFromSlice(address.IP)
		p := overlay.Placed{Interface: names[address.LinkIndex], Addr: ip.Unmap()}
		switch {
		case !ok || p.Interface == ipvsInterface:
		case address.Flags&unix.IFA_F_TEMPORARY != 0 && p.Addr.Is6():
			temporary = append(temporary, p)
		default:
			out = append(out, p)
		}
	}
	return append(out, temporary...), nil
}

// SourceTo returns the address that packets to another bear outside the tunnel. It sends nothing.
func (*Interfaces) SourceTo(ip netip.Addr) (netip.Addr, error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		// A process that may not set a mark cannot have added the rules that it bypasses.
		return raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, overlay.UnderlayMark) })
	}}
	conn, err := dialer.Dial("udp", netip.AddrPortFrom(ip, 9).String())
	if err != nil {
		return netip.Addr{}, fmt.Errorf("find the source address: %w", err)
	}
	local, ok := conn.LocalAddr().(*net.UDPAddr)
	if err := conn.Close(); err != nil || !ok {
		return netip.Addr{}, errors.Join(errors.New("find the source address"), err)
	}
	return local.AddrPort().Addr().Unmap(), nil
}
