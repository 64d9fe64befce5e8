//go:build kernel

package wireguard_test

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
)

// addIPVSService makes the node forward a Service IP's egressServerPort to an endpoint, as kube-proxy does in IPVS mode.
func (n *testNode) addIPVSService(serviceIP, endpoint netip.Addr) {
	n.network.tb.Helper()
	n.bringUp("lo", netip.PrefixFrom(serviceIP, serviceIP.BitLen()).String())
	kithtest.Eventually(n.network.tb, "the Service IP is local", func() (local bool) {
		n.do(func() {
			routes, err := netlink.RouteGet(serviceIP.AsSlice())
			local = err == nil && routes[0].Type == unix.RTN_LOCAL
		})
		return local
	})
	n.writeSysctls("1", "ipv4/vs/conntrack")
	handle, err := ipvs.New(fmt.Sprint("/proc/self/fd/", n.netnsFD))
	if err != nil {
		n.network.tb.Fatal(err)
	}
	defer handle.Close()
	service := &ipvs.Service{
		Address: serviceIP.AsSlice(), Port: egressServerPort, Protocol: unix.IPPROTO_TCP,
		SchedName: ipvs.RoundRobin, AddressFamily: unix.AF_INET, Netmask: 0xffffffff,
	}
	if serviceIP.Is6() {
		service.AddressFamily, service.Netmask = unix.AF_INET6, 128
	}
	backend := &ipvs.Destination{
		Address: endpoint.AsSlice(), Port: egressServerPort, Weight: 1,
		AddressFamily: service.AddressFamily, ConnectionFlags: ipvs.ConnectionFlagMasq,
	}
	if err := errors.Join(handle.NewService(service), handle.NewDestination(service, backend)); err != nil {
		n.network.tb.Fatal(err)
	}
}

//kith:guest
func TestEgressGatewayCarriesConnectionsThatIPVSForwards(t *testing.T) {
	if _, err := netlink.GenlFamilyGet("IPVS"); err != nil && os.Getenv("KITH_IPVS") != "required" {
		t.Skip("NOT CHECKED here: kube-proxy's mode ipvs, which needs a kernel with ip_vs; stage guest has one")
	}
	l := newEgressNetwork(t)
	l.startEgressServer()
	l.source.routeByDefault(router4, router6) // IPVS needs a route of its own to the endpoint
	for _, n := range l.nodes {
		l.writeTable(n, l.rulesOf(n))
	}
	for i, serviceIP := range kithtest.Addrs("10.96.0.7", "fd00:96::7") {
		l.source.addIPVSService(serviceIP, serverIPs()[i])
		conn, err := l.dialServer(serviceIP, testTimeout)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(testTimeout))
		data := make([]byte, 16<<10) // several full segments
		if _, err := conn.Write(data); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, data); err != nil {
			t.Fatal(err)
		}
	}
	l.requireOnlyEgressIPsAtServer()
}
