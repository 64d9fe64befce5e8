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

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/overlay"
)

// Interfaces provides the addresses of this node's network interfaces.
type Interfaces struct {
	watch *linkwatch.Watcher // nil disables caching

	mu             sync.Mutex
	cached         []overlay.InterfaceAddr
	cachedRevision uint64 // the watcher's change counter from just before the cached list was read
}

// Interfaces returns an Interfaces that caches the address list until the kernel reports a change, because listing is
// costly with one interface per pod. d.Run must be running.
func (d *Device) Interfaces() *Interfaces { return &Interfaces{watch: d.watch} }

// ipvsInterface is the dummy interface to which kube-proxy assigns all Service IPs in IPVS mode. They are not node IPs.
const ipvsInterface = "kube-ipvs0"

// Addresses returns the IPs of all local interfaces with their interface names. Temporary IPv6 addresses come last.
func (i *Interfaces) Addresses() (_ []overlay.InterfaceAddr, err error) {
	if i.watch == nil {
		return listAddresses()
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if revision := i.watch.Revision(); i.cached == nil || revision != i.cachedRevision {
		i.cachedRevision = revision
		i.cached, err = listAddresses()
	}
	return slices.Clone(i.cached), err
}

func listAddresses() ([]overlay.InterfaceAddr, error) {
	all, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w", err)
	}
	links, err := nldump.Links()
	if err != nil {
		return nil, fmt.Errorf("list local interfaces: %w", err)
	}
	byIndex := make(map[int]netlink.Link, len(links))
	for _, link := range links {
		byIndex[link.Attrs().Index] = link
	}
	var out, temporary []overlay.InterfaceAddr
	for _, address := range all {
		ip, ok := netip.AddrFromSlice(address.IP)
		p := overlay.InterfaceAddr{Addr: ip.Unmap()}
		if link := byIndex[address.LinkIndex]; link != nil {
			p.Interface, p.IsOnVPN = link.Attrs().Name, isKernelWireGuard(link) || isTUN(link) && overlay.IsTailscaleIP(p.Addr)
		}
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

// SourceTo returns the source IP that the kernel selects for packets to ip outside the tunnel. It sends no packet.
func (*Interfaces) SourceTo(ip netip.Addr) (netip.Addr, error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		// Ignore a failure to set the mark. A process that may not set marks cannot have added the routing rules
		// either, so there is nothing for the mark to bypass.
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
