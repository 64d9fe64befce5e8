//go:build kernel

package datapathtest

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// newAllowAllLab returns a lab with the fast path on, whose pod0 is selected by a policy that allows everything.
func newAllowAllLab(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, policy.Rule{AllPeers: true, AllPorts: true}))
	return l
}

// maxWindowSegment returns a TCP segment that announces the largest window, 1 GiB.
func maxWindowSegment(f testFlow, flags byte, seq, acknowledged uint32, marker string) ipPacket {
	const windowScale14 = "\x01\x03\x03\x0e"
	p := tcpPacket(f, f.Port, flags, windowScale14+marker)
	binary.BigEndian.PutUint32(p.payload[4:], seq)
	binary.BigEndian.PutUint32(p.payload[8:], acknowledged)
	copy(p.payload[12:], []byte{6 << 4, flags, 0xff, 0xff, 0, 0})
	return p.withChecksum(16)
}

// TestTCPResetIsDeliveredAfterLongTransfer checks that a pod's RST is delivered after more than 2 GiB of data. If the
// transfer bypassed conntrack, the RST's sequence number would appear to lie in the past, the RST would be dropped, and
// the peer would hang. Instead of sending real data, the test advances the sequence number by about half a window per
// segment.
//
//kith:guest
func TestTCPResetIsDeliveredAfterLongTransfer(t *testing.T) {
	l := newAllowAllLab(t)
	client, server := l.pods[0], l.pods[1]
	// remove the pods' IPs, so that their TCP stacks do not respond to the handcrafted segments
	for _, p := range []*labHost{client, server} {
		l.setSysctls(p, "0", "ipv4/ip_forward")
		must(t, "remove the address", p.handle.AddrDel(l.linkByName(p, p.linkName), &netlink.Addr{IPNet: netipx.PrefixIPNet(hostPrefix(p.addresses[0]))}))
	}
	next := map[*labHost]uint32{client: 1000, server: 5000}
	send := func(from, to *labHost, flags byte) {
		t.Helper()
		marker := newMarker()
		segment := maxWindowSegment(l.newFlow(from.endpoint, to.endpoint, 0, identity.TCP, 80), flags, next[from], next[to], marker)
		if !l.capturesMarker(to.endpoint, marker, longTimeout, func() { l.inject(from, l.frameToRouter(from, segment)) }) {
			t.Fatalf("the segment of %s with flags %#x is dropped after %d MiB", from.name, flags, next[client]>>20)
		}
		if next[from] += uint32(len(marker)); flags&tcpSYN != 0 {
			next[from]++
		}
	}
	send(client, server, tcpSYN)
	send(server, client, tcpSYN|tcpACK)
	for _, mib := range []uint32{0, 0, 440, 440, 440, 440, 440} {
		next[client] += mib << 20
		send(client, server, tcpACK)
		send(server, client, tcpACK)
	}
	send(client, server, tcpRST|tcpACK)
}

// redirectToIFB passes a pod's packets through an IFB device, as the bandwidth plugin does for
// kubernetes.io/egress-bandwidth.
func (l *lab) redirectToIFB(pod *labHost) {
	l.Helper()
	h, ifb := l.router.handle, &netlink.Ifb{LinkAttrs: netlink.LinkAttrs{Name: "bwp0", TxQLen: 1000}}
	err := h.LinkAdd(ifb)
	if errors.Is(err, unix.EOPNOTSUPP) && os.Getenv("KITH_IFB") != "required" {
		l.Skip("NOT CHECKED here, but in the stage guest: this kernel has no IFB devices")
	}
	must(l, "add an IFB device", err)
	must(l, "set it up", h.LinkSetUp(ifb))
	veth, ingress := l.linkByName(l.router, pod.routerVeth).Attrs().Index, netlink.MakeHandle(0xffff, 0)
	must(l, "add a qdisc", h.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: veth, Handle: ingress, Parent: netlink.HANDLE_INGRESS}}))
	must(l, "add a filter", h.FilterAdd(&netlink.U32{
		FilterAttrs: netlink.FilterAttrs{LinkIndex: veth, Parent: ingress, Priority: 1, Protocol: unix.ETH_P_ALL},
		Actions:     []netlink.Action{netlink.NewMirredAction(ifb.Index)},
	}))
}

// TestBandwidthLimitKeepsConntrackEstablishedTimeout checks that an idle connection through an IFB device keeps
// conntrack's five-day timeout for established connections. If only one direction bypassed conntrack, the data in the
// other direction would look unacknowledged. The entry would then expire after 300 s, and the next segment would get a
// reset.
//
//kith:guest
func TestBandwidthLimitKeepsConntrackEstablishedTimeout(t *testing.T) {
	l := newAllowAllLab(t)
	l.redirectToIFB(l.pods[0])
	l.setSysctls(l.router, "432000", "netfilter/nf_conntrack_tcp_timeout_established")
	c := l.openTCP(l.newFlow(l.pods[0].endpoint, l.pods[1].endpoint, 0, identity.TCP, 80))
	go func() { _, _ = io.Copy(c.server, c.server) }()
	for range 5 {
		if !echoSucceeds(c.client, longTimeout) {
			t.Fatal("the connection carries nothing")
		}
	}
	var timeout time.Duration
	// Poll, because the timeout stays short until the last ACK, which may be delayed.
	for deadline := time.Now().Add(longTimeout); timeout < 48*time.Hour; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the idle connection's conntrack entry expires in %s", timeout)
		}
		kithtest.InNamespace(t, l.router.ns, func() {
			must(t, "list conntrack entries", kernel.New("/proc/sys").Each(func(entry conntrack.Connection, _ func() conntrack.EntryKey) {
				if entry.ClientIP == c.Source && entry.Class.Protocol == unix.IPPROTO_TCP {
					timeout = entry.Timeout
				}
			}))
		})
	}
}
