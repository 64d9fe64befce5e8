//go:build kernel

package host

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/nodetask"
)

// connectFrom opens a TCP connection from each IP to a listener of the current namespace, until the test ends. The IPs
// are local only meanwhile, so afterwards the listener's sockets look like those of remote clients.
func connectFrom(t *testing.T, ips ...string) {
	t.Helper()
	listener, err := net.ListenTCP("tcp", nil) // dual-stack, as the API server's
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	for _, ip := range ips {
		source, server := netip.MustParseAddr(ip), netip.MustParseAddr("127.0.0.1")
		if source.Is6() {
			server = netip.IPv6Loopback()
		}
		runSetupScript(t, "ip address add "+ip+" dev lo nodad")
		conn, err := new(net.Dialer).DialTCP(t.Context(), "tcp", netip.AddrPortFrom(source, 0), netip.AddrPortFrom(server, listener.Addr().(*net.TCPAddr).AddrPort().Port()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		runSetupScript(t, fmt.Sprintf("ip address delete %s/%d dev lo", ip, source.BitLen()))
	}
}

func TestFactsListConnectedHostsInPodRange(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runSetupScript(t, `ip link add eth0 type veth peer name kith0; for link in lo eth0 kith0; do ip link set $link up; done
			ip address add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.2; ip -6 route add default dev eth0
			ip route add 192.168.0.0/24 via 192.0.2.3; ip route add 192.168.2.0/24 dev kith0; ip route add blackhole 192.168.3.0/24`)
		check := func(wantCount int, want ...string) {
			t.Helper()
			var f nodetask.Facts
			task := &taskRunner{Request: nodetask.Request{PodCIDRs: kithtest.Prefixes("192.168.0.0/16", "fd00:244::/56")}}
			if err := task.inspectNetwork(&f); err != nil {
				t.Fatal(err)
			}
			if len(f.RemoteHosts) != wantCount {
				t.Errorf("got %v, want %d hosts", f.RemoteHosts, wantCount)
			}
			for _, ip := range kithtest.Addrs(want...) {
				if _, found := f.RemoteHosts[ip]; !found {
					t.Errorf("got %v, want %s among them", f.RemoteHosts, ip)
				}
			}
		}
		const outsideRange, viaKith, withoutRoute, local = "198.51.100.7", "192.168.2.7", "192.168.3.7", "192.168.4.7"
		connectFrom(t, outsideRange, viaKith, withoutRoute, local)
		runSetupScript(t, "ip address add "+local+" dev lo")
		check(0)

		connectFrom(t, "192.168.1.20", "192.168.1.20", "fd00:244::20")
		check(2, "fd00:244::20", "192.168.1.20")

		for i := range maxRemoteHosts { // the pods of another plugin
			connectFrom(t, fmt.Sprint("192.168.0.", 1+i))
		}
		check(maxRemoteHosts, "fd00:244::20", "192.168.1.20")

		runSetupScript(t, "ip route delete 192.168.0.0/24") // that plugin is removed
		time.Sleep(50 * time.Millisecond)                   // several of the kernel's ticks
		connectFrom(t, "192.168.1.20")
		check(maxRemoteHosts, "192.168.1.20")
	})
}
