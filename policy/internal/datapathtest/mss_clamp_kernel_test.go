//go:build kernel

package datapathtest

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// TestMSSIsClampedToRouteMTU checks that both ends of a connection, opened in either direction, send segments that fit
// the route's MTU. If the route's MTU is larger than the interface's MTU, the MSS that the endpoints announced must not
// be raised.
func TestMSSIsClampedToRouteMTU(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		pod, remote := l.pods[0].endpoint, l.remotePods[0]
		headers := []int{40, 60}[family]
		for _, mtu := range []int{1200, 1400, 9000} {
			l.setMeshRouteMTU(family, mtu)
			for _, f := range []testFlow{l.newFlow(pod, remote, family, identity.TCP, 80), l.newFlow(remote, pod, family, identity.TCP, 80)} {
				c := l.openTCP(f)
				fits := min(mtu, 1500) - headers
				for name, conn := range map[string]net.Conn{"caller": c.client, "server": c.server} {
					// TCP may use up to 40 bytes of a segment for its options.
					if got := maxSegmentSize(t, conn); got > fits || got < fits-40 {
						t.Errorf("%s over MTU %d: the %s has MSS %d, want about %d", f, mtu, name, got, fits)
					}
				}
			}
		}
	})
}

// setMeshRouteMTU sets the MTU of the route into the mesh.
func (l *lab) setMeshRouteMTU(family, mtu int) {
	l.Helper()
	must(l, "set route's MTU", l.router.handle.RouteReplace(&netlink.Route{
		LinkIndex: l.linkByName(l.router, compile.Devices[0]).Attrs().Index, Dst: netipx.PrefixIPNet(remotePodCIDRs[family]), Scope: netlink.SCOPE_LINK, MTU: mtu,
	}))
}

// maxSegmentSize returns the MSS that a TCP connection sends with.
func maxSegmentSize(t testing.TB, conn net.Conn) int {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	must(t, "open socket", err)
	var size int
	must(t, "read socket", raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) }))
	must(t, "read segment size", err)
	return size
}
