//go:build kernel

package datapathtest

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// socketPair is a connection with the file descriptors of its client and server sockets. Nonblocking reads are enough
// to detect delivery, because a veth delivers a packet before the send call returns.
type socketPair struct {
	testFlow
	client, server int
}

func toSockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
	}
	return &unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()}
}

// bindSocket returns a socket that is bound to an address in an endpoint's namespace.
func (l *lab) bindSocket(at endpoint, kind int, address netip.AddrPort) int {
	l.Helper()
	family, fd := unix.AF_INET, 0
	if address.Addr().Is6() {
		family = unix.AF_INET6
	}
	kithtest.InNamespace(l, at.ns, func() {
		var err error
		fd, err = unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
		must(l, "make a socket", err)
		must(l, "share its address", unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
		must(l, "bind to "+address.String(), unix.Bind(fd, toSockaddr(address)))
	})
	return fd
}

// connectUDP creates a UDP client socket with the given source port and a server socket, and connects them to each
// other.
func (l *lab) connectUDP(f testFlow, sourcePort uint16) socketPair {
	l.Helper()
	client, server := netip.AddrPortFrom(f.Source, sourcePort), netip.AddrPortFrom(f.Destination, f.Port)
	h := socketPair{f, l.bindSocket(f.from, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK, client), l.bindSocket(f.to, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK, server)}
	must(l, "connect", unix.Connect(h.client, toSockaddr(server)))
	must(l, "connect back", unix.Connect(h.server, toSockaddr(client)))
	l.Cleanup(func() { unix.Close(h.client); unix.Close(h.server) })
	return h
}

// isDelivered reports whether a packet from one socket reaches the other. It waits for the packet only if want is true.
func isDelivered(t testing.TB, from, to int, want bool) bool {
	t.Helper()
	marker, b := []byte(newMarker()), make([]byte, 64)
	_, err := unix.Write(from, marker)
	if err != nil && err != unix.EPERM {
		must(t, "send", err)
	}
	for end := time.Now().Add(longTimeout); ; time.Sleep(time.Millisecond) {
		n, err := unix.Read(to, b)
		if err == nil && bytes.Equal(b[:n], marker) {
			return true
		}
		if err != nil && (!want || time.Now().After(end)) {
			return false
		}
	}
}

// TestOpenConnectionsFollowEachPolicyChange repeatedly replaces all policies. After each change, every open connection
// must carry packets in both directions or in neither, as policy.Decide specifies.
//
//kith:quick
func TestOpenConnectionsFollowEachPolicyChange(t *testing.T) {
	l := newLab(t)
	l.enforcePolicies()
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	r := randomGenerator{rand.New(rand.NewPCG(uint64(seed), 4))}
	var conns []socketPair
	ends := l.endpoints()[3:]
	for i := range 60 {
		from, to := pickRandom(r, ends...), pickRandom(r, ends...)
		if from.name == to.name || !l.isLocalPodIP(from.addresses[0]) && !l.isLocalPodIP(to.addresses[0]) {
			continue
		}
		h := l.connectUDP(l.newFlow(from, to, i%2, identity.UDP, pickRandom(r, echoPorts...)), uint16(20000+i))
		if !isDelivered(t, h.client, h.server, true) || !isDelivered(t, h.server, h.client, true) {
			t.Fatalf("%s does not open", h)
		}
		conns = append(conns, h)
	}
	changes := testscale.Count(t, 50)
	var counts verdictCounts
	for i := 0; counts.needMoreClusters(i, changes); i++ {
		c := r.cluster(l)
		l.enforce(c, l.attachments())
		for _, h := range conns {
			want := l.referenceAllows(c, h.testFlow)
			counts.count(want)
			// Only the first packet after a change is certain to be evaluated against the policies; later packets may
			// take the fast path. Alternate which direction sends first, so that both are tested.
			var there, back bool
			if i%2 == 0 {
				there, back = isDelivered(t, h.client, h.server, want), isDelivered(t, h.server, h.client, want)
			} else {
				back, there = isDelivered(t, h.server, h.client, want), isDelivered(t, h.client, h.server, want)
			}
			if there != want || back != want {
				t.Fatalf("KITH_SEED=%d, change %d: an open connection delivers requests: %v, replies: %v; %s", seed, i, there, back, describeMismatches(c, []testFlow{h.testFlow}))
			}
		}
	}
	t.Logf("%d connections, from seed %d: %d times open, %d times cut", len(conns), seed, counts.allowed, counts.denied)
}

// TestDenialAppliesToOpenConnectionImmediately checks that the transaction that adds a policy blocks an open connection
// in both directions, and that the transaction that removes the policy unblocks it.
func TestDenialAppliesToOpenConnectionImmediately(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		for i, ends := range [][2]endpoint{{l.pods[0].endpoint, l.pods[1].endpoint}, {l.remotePods[0], l.pods[0].endpoint}, {l.pods[0].endpoint, l.remotePods[0]}} {
			h := l.connectUDP(l.newFlow(ends[0], ends[1], family, identity.UDP, 80), uint16(30000+i))
			for _, deny := range []policy.Policy{isolatingPolicy("pod0", policy.Ingress), isolatingPolicy("pod0", policy.Egress)} {
				cuts := deny.Ingress != nil && ends[1].name == "pod0" || deny.Egress != nil && ends[0].name == "pod0"
				for _, denied := range []bool{false, true, false} {
					l.enforcePolicies()
					if denied {
						l.enforcePolicies(deny)
					}
					want := !denied || !cuts
					if there, back := isDelivered(t, h.client, h.server, want), isDelivered(t, h.server, h.client, want); there != want || back != want {
						t.Errorf("%s under %s (applied: %v): delivers requests: %v, replies: %v", h, deny.Name, denied, there, back)
					}
				}
			}
		}
	})
}
