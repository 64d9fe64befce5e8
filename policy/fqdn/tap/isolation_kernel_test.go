//go:build kernel

package tap

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// addPodsOfNamespace connects n more pods to the node of l, and adds them to filter.
func addPodsOfNamespace(l *testNetwork, filter *dns.CaptureFilter, namespace string, n int) (pods []*testNetwork) {
	l.Helper()
	for i := range n {
		next := &testNetwork{l.TB, l.node, kithtest.NewNamespace(l), l.server}
		own := []string{fmt.Sprintf("10.244.1.%d", 100+i), fmt.Sprintf("fd00:1::%d", 100+i)}
		next.connectToNode(next.pod, fmt.Sprintf("kith-00000001%02d", i), own, byte(100+i))
		for _, address := range mustParseAddrs(own...) {
			filter.Pods, filter.Namespaces[address] = append(filter.Pods, address), namespace
		}
		pods = append(pods, next)
	}
	return pods
}

// sendResponses makes the server at address respond count times to one query of each pod.
func sendResponses(pods []*testNetwork, address string, addresses, count int) {
	l := pods[0]
	l.Helper()
	var server *net.UDPConn
	kithtest.InNamespace(l, l.server, func() {
		var err error
		server, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(address), dnsPort)))
		must(l, err)
	})
	defer server.Close()
	response := buildResponse(l, buildQuery(l), addresses-1)
	for _, pod := range pods {
		_, err := pod.dial("udp", address).Write(buildQuery(l))
		must(l, err)
		_, from, err := server.ReadFromUDPAddrPort(make([]byte, 512))
		must(l, err)
		for range count {
			_, err := server.WriteToUDPAddrPort(response, from)
			must(l, err)
		}
	}
}

// TestNamespaceCannotUseUpNodeRate sends the pods of one namespace more responses than the node's burst, each within
// its own limit. The kernel must hold only the namespace's share, and then still hold a response to another namespace.
func TestNamespaceCannotUseUpNodeRate(t *testing.T) {
	l, filter := newTestNetwork(t), singlePodFilter()
	victim := netip.MustParseAddr(podAddresses[0])
	filter.Namespaces = map[netip.Addr]string{victim: "greedy"}
	greedy := addPodsOfNamespace(l, &filter, "greedy", nodeBurst/podBurst+1)
	tap := l.openTap(nil)
	defer tap.Close()
	for _, namespace := range []string{"greedy", "deleted", "victim"} { // the IP moves between namespaces
		filter.Namespaces[victim] = namespace
		must(t, tap.SetFilter(filter))
	}
	must(t, tap.table.renewHeartbeat())
	start := time.Now()
	sendResponses(greedy, serverAddresses[1], 1, podBurst)
	share := namespaceBurst + int(namespaceRate*(time.Since(start)+100*time.Millisecond).Seconds())
	sendResponses([]*testNetwork{l}, serverAddresses[0], 1, 1)
	held := 0
	for found := false; !found; {
		responses, err := tap.heldSocket.read(t.Context(), time.Now().Add(time.Minute))
		must(t, err)
		for _, r := range responses {
			held, found = held+1, found || r.pod == victim
		}
	}
	if held > share+1 {
		t.Errorf("the kernel held %d responses to one namespace, want at most %d", held, share)
	}
}

// TestShapedPodDoesNotBlockResponsesToOthers limits a pod's bandwidth as its annotation would. Responses that waited in
// its qdisc would fill the buffer of the socket through which the tap sends all responses.
func TestShapedPodDoesNotBlockResponsesToOthers(t *testing.T) {
	const responses, bytesPerSecond = 100, 400 // the qdisc would take over three minutes
	l, neighbour := newTwoPodNetwork(t)
	inspected := make(chan struct{}, 2*responses)
	tap := l.openTap(func(context.Context, netip.Addr, []dns.Record) { inspected <- struct{}{} })
	// The send buffer gets the minimum size, so that it fills at once.
	must(t, unix.SetsockoptInt(tap.sender.socket, unix.SOL_SOCKET, unix.SO_SNDBUF, 1))
	l.runTap(tap)
	must(t, tap.SetFilter(bothPodsFilter()))
	kithtest.InNamespace(t, l.node, func() {
		link, err := netlink.LinkByName("kith-0000000001")
		must(t, err)
		attrs := netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT}
		must(t, netlink.QdiscAdd(&netlink.Tbf{QdiscAttrs: attrs, Rate: bytesPerSecond, Limit: 1 << 30, Buffer: netlink.Xmittime(bytesPerSecond, 1600)}))
		// Deleting the link unblocks the tap if the test fails.
		t.Cleanup(func() { kithtest.InNamespace(t, l.node, func() { must(t, netlink.LinkDel(link)) }) })
	})
	sendResponses([]*testNetwork{l}, serverAddresses[1], 50, responses)
	timeout := time.After(30 * time.Second)
	for i := range responses {
		select {
		case <-inspected:
		case <-timeout:
			t.Fatalf("the tap is blocked after %d responses", i)
		}
	}
	l.serveDNS(serverAddresses[0], 0)
	neighbour.resolveOnce(serverAddresses[0])
}

// TestPodCannotTeachAnotherPod checks that a response is inspected only if the pod sent a query for it, even if it has
// a trusted source IP or all servers are trusted.
func TestPodCannotTeachAnotherPod(t *testing.T) {
	l, neighbour := newTwoPodNetwork(t)
	calls := make(chan inspectedResponse, 10)
	tap := l.openTap(func(_ context.Context, pod netip.Addr, records []dns.Record) {
		calls <- inspectedResponse{pod, records}
	})
	l.runTap(tap)
	filter := bothPodsFilter()
	filter.AnyServer, filter.Servers = true, append(filter.Servers, mustParseAddrs(secondPodAddresses...)...)
	must(t, tap.SetFilter(filter))
	listen := func(pod *testNetwork, address string) (c *net.UDPConn) {
		kithtest.InNamespace(t, pod.pod, func() {
			var err error
			c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(address)))
			must(t, err)
		})
		t.Cleanup(func() { c.Close() })
		return c
	}
	victim, sender := listen(l, podAddresses[0]+":4000"), listen(neighbour, secondPodAddresses[0]+":53")
	for range 2 { // the second packet has a conntrack entry
		_, err := sender.WriteTo(buildResponse(t, buildQuery(t), 5), victim.LocalAddr())
		must(t, err)
		_, err = readWithTimeout(t, victim, time.Minute)
		must(t, err)
		_, err = victim.WriteTo([]byte("reply"), sender.LocalAddr())
		must(t, err)
	}
	l.serveDNS(serverAddresses[0], 0)
	l.resolveOnce(serverAddresses[0])
	if got := receive(t, calls); len(got.records) != 1 {
		t.Errorf("inspected %v, want only the response to the pod's query", got)
	}
}
