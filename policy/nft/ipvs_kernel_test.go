//go:build kernel

package nft

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// serviceIPFor returns the IPVS Service IP whose backend is the pod IP a.
func virtual(a netip.Addr) netip.Addr {
	b := a.As16()
	if a.Is4() {
		return netip.AddrFrom4([4]byte{10, 96, b[14], b[15]})
	}
	copy(b[:2], []byte{0xfd, 0x96})
	return netip.AddrFrom16(b)
}

// addIPVSServices exposes every pod's ports through IPVS as kube-proxy would: as Services, whose IPs are on kube-ipvs0,
// and for local pods also as NodePorts.
func (l *lab) openVirtual() {
	l.Helper()
	handle, err := ipvs.New(fmt.Sprintf("/proc/self/fd/%d", int(l.router.ns)))
	must(l, "open IPVS", err)
	l.Cleanup(handle.Close)
	l.sysctl(l.router, "1", "ipv4/vs/conntrack")
	must(l, "add kube-ipvs0", l.router.handle.LinkAdd(&netlink.Dummy{LinkAttrs: netlink.LinkAttrs{Name: "kube-ipvs0"}}))
	ends := slices.Clone(l.remotes)
	for _, p := range l.pods {
		ends = append(ends, p.end)
	}
	for _, e := range ends {
		for _, a := range e.addresses {
			l.address(l.router, "kube-ipvs0", single(virtual(a)))
			for _, port := range ports {
				l.balance(handle, netip.AddrPortFrom(virtual(a), port), netip.AddrPortFrom(a, port))
				if l.local(a) {
					l.balance(handle, l.nodePort(a, port), netip.AddrPortFrom(a, port))
				}
			}
		}
	}
	for _, e := range ends {
		for _, a := range e.addresses {
			l.until("the node has "+virtual(a).String(), func() bool {
				routes, err := l.router.handle.RouteGet(virtual(a).AsSlice())
				return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			})
		}
	}
}

// addVirtualServer adds IPVS services for TCP and UDP at from, with the single backend to.
func (l *lab) balance(handle *ipvs.Handle, from, to netip.AddrPort) {
	l.Helper()
	family, netmask := uint16(unix.AF_INET), uint32(0xffffffff)
	if from.Addr().Is6() {
		family, netmask = unix.AF_INET6, 128
	}
	for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
		s := &ipvs.Service{
			Address: from.Addr().AsSlice(), Port: from.Port(), Protocol: uint16(protocol),
			SchedName: ipvs.RoundRobin, AddressFamily: family, Netmask: netmask,
		}
		must(l, "add a Service to IPVS", handle.NewService(s))
		must(l, "add its server", handle.NewDestination(s, &ipvs.Destination{
			Address: to.Addr().AsSlice(), Port: to.Port(), Weight: 1, AddressFamily: family, ConnectionFlags: ipvs.ConnectionFlagMasq,
		}))
	}
}

// viaIPVS returns the flows that this node's IPVS can balance, each addressed to a Service IP or NodePort. Traffic from
// the node itself to a remote pod leaves through the mesh with the mesh IP.
func (l *lab) byIPVS(flows []flow) []flow {
	var out []flow
	for _, f := range flows {
		switch {
		case f.Protocol != identity.TCP && f.Protocol != identity.UDP, f.from.ns == l.mesh.ns:
			continue
		case f.to.ns == l.outside.ns || f.to.ns == l.router.ns || f.Destination == remoteMesh[0] || f.Destination == remoteMesh[1]:
			continue
		case !f.by.IsValid():
			f.by = netip.AddrPortFrom(virtual(f.Destination), f.Port)
		}
		out = append(out, f)
	}
	return out
}

// reachesBackend reports whether the first packet of a flow arrives at the IPVS backend. It ignores replies, which
// other chains evaluate.
func (l *lab) reaches(f flow, want expected) bool {
	l.Helper()
	f.Destination, f.Port = f.by.Addr(), f.by.Port()
	kind := func(f flow, word string) packet { return udpPacket(f, uint16(1024+rand.IntN(60000)), word) }
	if f.Protocol == identity.TCP {
		kind = func(f flow, word string) packet { return tcpPacket(f, uint16(1024+rand.IntN(60000)), syn, word) }
	}
	return l.carriesPacket(f, want.patience(), kind)
}

// requireIPVS skips the test if the kernel has no IPVS, or fails it if KITH_IPVS is "required".
func withIPVS(t *testing.T) {
	t.Helper()
	if _, err := netlink.GenlFamilyGet("IPVS"); err == nil {
		return
	}
	if os.Getenv("KITH_IPVS") == "required" {
		t.Fatal("this kernel has no IPVS")
	}
	t.Skip("NOT CHECKED here: kube-proxy's mode ipvs, which needs a kernel with ip_vs; stage guest has one")
}

// TestIPVSDoesNotBypassPolicies checks that egress and ingress policies apply to traffic that IPVS forwards, although
// it never traverses the forward hook.
func TestIPVSIsNoWayRound(t *testing.T) {
	withIPVS(t)
	const flowsEach, wordsEach = 150, 30
	l := newLab(t)
	l.serve()
	l.openVirtual()
	seed := fromEnv(t, "KITH_SEED", int(time.Now().Unix()))
	clusters := fromEnv(t, "KITH_CLUSTERS", 4)
	var met kinds
	for i := 0; met.wantMore(i, clusters); i++ {
		r := chance{rand.New(rand.NewPCG(uint64(seed+i), 1))}
		c := r.cluster(l)
		l.enforce(c, l.attachments())
		flows := l.byIPVS(r.flows(l, flowsEach))
		wrong := l.mismatches(flows, func(f flow) bool { return l.allows(c, f) })
		for _, f := range flows[:min(wordsEach, len(flows))] {
			want := l.allows(c, f)
			if f.from.ns != l.router.ns && l.reaches(f, expected(want)) != want {
				wrong = append(wrong, f)
			}
			met.count(want)
		}
		if len(wrong) > 0 {
			t.Fatalf("KITH_SEED=%d KITH_CLUSTERS=1: %s", seed+i, explain(c, wrong))
		}
	}
	t.Logf("%d flows are allowed, %d are denied, from seed %d", met.allowed, met.denied, seed)
}

// TestPolicyTerminatesOpenIPVSConnection checks that a new denial also drops the client's packets on an open IPVS
// connection.
func TestIPVSIsCut(t *testing.T) {
	withIPVS(t)
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.serve()
		l.openVirtual()
		for name, f := range map[string]flow{
			"who sends":    l.between(l.pods[0].end, l.remotes[0], family, identity.TCP, 80),
			"who receives": l.between(l.pods[1].end, l.pods[2].end, family, identity.TCP, 80),
		} {
			l.under()
			f.by = netip.AddrPortFrom(virtual(f.Destination), f.Port)
			var conn net.Conn
			var err error
			kithtest.Inside(t, f.from.ns, func() { conn, err = dialFlow(f, late) })
			must(t, "dial", err)
			defer conn.Close()
			if !talks(conn, late) {
				t.Fatalf("%s: does not pass without policies", name)
			}
			l.under(isolates("pod0", policy.Egress), isolates("pod2", policy.Ingress))
			word := newWord()
			if l.seen(f.to, word, soon, func() { _, _ = conn.Write([]byte(word)) }) {
				t.Errorf("%s: goes on though it is denied", name)
			}
		}
	})
}

// TestIPVSEgressPolicyMatchesBackendNotServiceIP checks that an egress ClusterNetworkPolicy matches the IPVS backend,
// although the Service IP is a local address of the node.
func TestIPVSBesideTheNodesOwn(t *testing.T) {
	withIPVS(t)
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.serve()
		l.openVirtual()
		f := l.between(l.pods[0].end, l.pods[1].end, family, identity.TCP, 80)
		f.by = netip.AddrPortFrom(virtual(f.Destination), f.Port)
		deny := isolates("pod0", policy.Egress, policy.Rule{
			Action: policy.Deny, Peers: []policy.Peer{{Block: &policy.Block{CIDR: single(f.by.Addr())}}}, AllPorts: true,
		})
		deny.Tier, deny.Namespace, deny.Namespaces = policy.Admin, "", labels.Everything()
		l.under(deny)
		if !l.passes(f, late) {
			t.Error("a rule about the Service's address denies what goes to the real server")
		}
	})
}
