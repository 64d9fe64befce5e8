//go:build kernel

package nft

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// newAllowAllLab returns a lab with the fast path on, whose pod0 is selected by a policy that allows everything.
func defaultLab(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	l.under(isolates("pod0", policy.Ingress, policy.Rule{AllPeers: true, AllPorts: true}))
	return l
}

// maxWindowSegment returns a TCP segment that announces the largest window, 1 GiB.
func scaledSegment(f flow, flags byte, seq, acknowledged uint32, word string) packet {
	const windowScale14 = "\x01\x03\x03\x0e"
	p := tcpPacket(f, f.Port, flags, windowScale14+word)
	binary.BigEndian.PutUint32(p.payload[4:], seq)
	binary.BigEndian.PutUint32(p.payload[8:], acknowledged)
	copy(p.payload[12:], []byte{6 << 4, flags, 0xff, 0xff, 0, 0})
	return p.sealed(16)
}

// TestResetPassesAfterLongTransfer checks that a pod's RST is delivered after more than 2 GiB of data. If conntrack has
// not seen the transfer, the RST's sequence number looks old, and the peer hangs. Segments that skip half a window
// stand in for the data.
func TestResetAfterALongTransfer(t *testing.T) {
	l := defaultLab(t)
	client, server := l.pods[0], l.pods[1]
	for _, p := range []*place{client, server} { // their own TCP stacks must not respond
		l.sysctl(p, "0", "ipv4/ip_forward")
		must(t, "remove the address", p.handle.AddrDel(l.find(p, p.link), &netlink.Addr{IPNet: ipNet(single(p.addresses[0]))}))
	}
	next := map[*place]uint32{client: 1000, server: 5000}
	send := func(from, to *place, flags byte) {
		t.Helper()
		word := newWord()
		segment := scaledSegment(l.between(from.end, to.end, 0, identity.TCP, 80), flags, next[from], next[to], word)
		if !l.seen(to.end, word, late, func() { l.inject(from, l.toRouter(from, segment)) }) {
			t.Fatalf("the segment of %s with flags %#x is dropped after %d MiB", from.name, flags, next[client]>>20)
		}
		if next[from] += uint32(len(word)); flags&syn != 0 {
			next[from]++
		}
	}
	send(client, server, syn)
	send(server, client, syn|ack)
	for _, mib := range []uint32{0, 0, 440, 440, 440, 440, 440} {
		next[client] += mib << 20
		send(client, server, ack)
		send(server, client, ack)
	}
	send(client, server, rst|ack)
}

// redirectToIFB passes a pod's packets through an IFB device, as the bandwidth plugin does for
// kubernetes.io/egress-bandwidth.
func (l *lab) redirectToIFB(pod *place) {
	l.Helper()
	h, ifb := l.router.handle, &netlink.Ifb{LinkAttrs: netlink.LinkAttrs{Name: "bwp0", TxQLen: 1000}}
	err := h.LinkAdd(ifb)
	if errors.Is(err, unix.EOPNOTSUPP) && os.Getenv("KITH_IFB") != "required" {
		l.Skip("NOT CHECKED here, but in the stage guest: this kernel has no IFB devices")
	}
	must(l, "add an IFB device", err)
	must(l, "set it up", h.LinkSetUp(ifb))
	veth, ingress := l.find(l.router, pod.veth).Attrs().Index, netlink.MakeHandle(0xffff, 0)
	must(l, "add a qdisc", h.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: veth, Handle: ingress, Parent: netlink.HANDLE_INGRESS}}))
	must(l, "add a filter", h.FilterAdd(&netlink.U32{
		FilterAttrs: netlink.FilterAttrs{LinkIndex: veth, Parent: ingress, Priority: 1, Protocol: unix.ETH_P_ALL},
		Actions:     []netlink.Action{netlink.NewMirredAction(ifb.Index)},
	}))
}

// TestBandwidthLimitKeepsEstablishedTimeout checks that an idle connection through an IFB device keeps conntrack's
// timeout of five days. If only one direction bypasses conntrack, the other's data looks unacknowledged, the entry
// expires after 300 s, and the next segment gets a reset.
func TestIdleConnectionWithBandwidthLimit(t *testing.T) {
	l := defaultLab(t)
	l.redirectToIFB(l.pods[0])
	l.sysctl(l.router, "432000", "netfilter/nf_conntrack_tcp_timeout_established")
	c := l.call(l.between(l.pods[0].end, l.pods[1].end, 0, identity.TCP, 80))
	go func() { _, _ = io.Copy(c.server, c.server) }()
	for range 5 {
		if !talks(c.client, late) {
			t.Fatal("the connection carries nothing")
		}
	}
	var timeout time.Duration
	// The last ACK may be delayed.
	for deadline := time.Now().Add(late); timeout < 48*time.Hour; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the idle connection's conntrack entry expires in %s", timeout)
		}
		kithtest.Inside(t, l.router.ns, func() {
			must(t, "list conntrack entries", kernel.New("/proc/sys").Each(func(entry conntrack.Connection, _ func() conntrack.Name) {
				if entry.Opener == c.Source && entry.Class.Protocol == unix.IPPROTO_TCP {
					timeout = entry.Rest
				}
			}))
		})
	}
}
