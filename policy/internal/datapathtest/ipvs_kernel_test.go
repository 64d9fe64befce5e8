//go:build kernel

package datapathtest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// serviceIPFor returns the IPVS Service IP whose backend is the pod IP a.
func serviceIPFor(a netip.Addr) netip.Addr {
	b := a.As16()
	if a.Is4() {
		return netip.AddrFrom4([4]byte{10, 96, b[14], b[15]})
	}
	copy(b[:2], []byte{0xfd, 0x96})
	return netip.AddrFrom16(b)
}

// addIPVSServices exposes every pod's ports through IPVS, as kube-proxy would. Each pod gets a Service IP on
// kube-ipvs0, and each local pod also gets NodePorts.
func (l *lab) addIPVSServices() {
	l.Helper()
	handle, err := ipvs.New(fmt.Sprintf("/proc/self/fd/%d", int(l.router.ns)))
	must(l, "open IPVS", err)
	l.Cleanup(handle.Close)
	l.setSysctls(l.router, "1", "ipv4/vs/conntrack")
	must(l, "add kube-ipvs0", l.router.handle.LinkAdd(&netlink.Dummy{LinkAttrs: netlink.LinkAttrs{Name: "kube-ipvs0"}}))
	ends := slices.Clone(l.remotePods)
	for _, p := range l.pods {
		ends = append(ends, p.endpoint)
	}
	for _, e := range ends {
		for _, a := range e.addresses {
			l.addAddress(l.router, "kube-ipvs0", hostPrefix(serviceIPFor(a)))
			for _, port := range echoPorts {
				l.addVirtualServer(handle, netip.AddrPortFrom(serviceIPFor(a), port), netip.AddrPortFrom(a, port))
				if l.isLocalPodIP(a) {
					l.addVirtualServer(handle, l.nodePort(a, port), netip.AddrPortFrom(a, port))
				}
			}
		}
	}
	for _, e := range ends {
		for _, a := range e.addresses {
			l.waitUntil("the node has "+serviceIPFor(a).String(), func() bool {
				routes, err := l.router.handle.RouteGet(serviceIPFor(a).AsSlice())
				return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			})
		}
	}
}

// addVirtualServer adds IPVS services for TCP and UDP at from, with the single backend to.
func (l *lab) addVirtualServer(handle *ipvs.Handle, from, to netip.AddrPort) {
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

// viaIPVS keeps only the flows that this node's IPVS can load-balance, and addresses each to a Service IP or NodePort.
// Traffic from the node itself to a remote pod leaves through the mesh, with the node's mesh IP as its source.
func (l *lab) viaIPVS(flows []testFlow) []testFlow {
	var out []testFlow
	for _, f := range flows {
		switch {
		case f.Protocol != identity.TCP && f.Protocol != identity.UDP, f.from.ns == l.mesh.ns:
			continue
		case f.to.ns == l.outside.ns || f.to.ns == l.router.ns || f.Destination == remoteMeshIPs[0] || f.Destination == remoteMeshIPs[1]:
			continue
		case !f.serviceAddr.IsValid():
			f.serviceAddr = netip.AddrPortFrom(serviceIPFor(f.Destination), f.Port)
		}
		out = append(out, f)
	}
	return out
}

// reachesBackend reports whether the first packet of a flow arrives at the IPVS backend. It does not wait for a reply,
// because replies traverse different chains, which could hide a leaked request.
func (l *lab) reachesBackend(f testFlow, want shouldPass) bool {
	l.Helper()
	f.Destination, f.Port = f.serviceAddr.Addr(), f.serviceAddr.Port()
	kind := func(f testFlow, marker string) ipPacket { return udpPacket(f, uint16(1024+rand.IntN(60000)), marker) }
	if f.Protocol == identity.TCP {
		kind = func(f testFlow, marker string) ipPacket {
			return tcpPacket(f, uint16(1024+rand.IntN(60000)), tcpSYN, marker)
		}
	}
	return l.deliversPacket(f, want.timeout(), kind)
}

// requireIPVS skips the test if the kernel has no IPVS, or fails it if KITH_IPVS is "required".
func requireIPVS(t *testing.T) {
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
//
//kith:guest
func TestIPVSDoesNotBypassPolicies(t *testing.T) {
	requireIPVS(t)
	const flowsEach, wordsEach = 150, 30
	l := newLab(t)
	l.startEchoServers()
	l.addIPVSServices()
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	clusters := testscale.Count(t, 4)
	var counts verdictCounts
	for i := 0; counts.needMoreClusters(i, clusters); i++ {
		r := randomGenerator{rand.New(rand.NewPCG(uint64(seed+i), 1))}
		c := r.cluster(l)
		l.enforce(c, l.attachments())
		flows := l.viaIPVS(r.flows(l, flowsEach))
		mismatched := l.findMismatches(flows, func(f testFlow) bool { return l.referenceAllows(c, f) })
		for _, f := range flows[:min(wordsEach, len(flows))] {
			want := l.referenceAllows(c, f)
			if f.from.ns != l.router.ns && l.reachesBackend(f, shouldPass(want)) != want {
				mismatched = append(mismatched, f)
			}
			counts.count(want)
		}
		if len(mismatched) > 0 {
			t.Fatalf("KITH_SEED=%d: %s", seed+i, describeMismatches(c, mismatched))
		}
	}
	t.Logf("%d flows are allowed, %d are denied, from seed %d", counts.allowed, counts.denied, seed)
}

// TestIPVSConnectionIsBlockedByNewPolicy checks that a new denial also drops the client's packets on an open IPVS
// connection.
//
//kith:guest
func TestIPVSConnectionIsBlockedByNewPolicy(t *testing.T) {
	requireIPVS(t)
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.addIPVSServices()
		for name, f := range map[string]testFlow{
			"egress":  l.newFlow(l.pods[0].endpoint, l.remotePods[0], family, identity.TCP, 80),
			"ingress": l.newFlow(l.pods[1].endpoint, l.pods[2].endpoint, family, identity.TCP, 80),
		} {
			l.enforcePolicies()
			f.serviceAddr = netip.AddrPortFrom(serviceIPFor(f.Destination), f.Port)
			var conn net.Conn
			var err error
			kithtest.InNamespace(t, f.from.ns, func() { conn, err = dialFlow(f, longTimeout) })
			must(t, "dial", err)
			defer conn.Close()
			if !echoSucceeds(conn, longTimeout) {
				t.Fatalf("%s: does not pass without policies", name)
			}
			l.enforcePolicies(isolatingPolicy("pod0", policy.Egress), isolatingPolicy("pod2", policy.Ingress))
			marker := newMarker()
			if l.capturesMarker(f.to, marker, shortTimeout, func() { _, _ = conn.Write([]byte(marker)) }) {
				t.Errorf("%s: the denied connection still delivers data", name)
			}
		}
	})
}

// TestIPVSEgressPolicyMatchesBackendNotServiceIP checks that an egress ClusterNetworkPolicy matches the IPVS backend,
// although the Service IP is a local address of the node.
//
//kith:guest
func TestIPVSEgressPolicyMatchesBackendNotServiceIP(t *testing.T) {
	requireIPVS(t)
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.addIPVSServices()
		f := l.newFlow(l.pods[0].endpoint, l.pods[1].endpoint, family, identity.TCP, 80)
		f.serviceAddr = netip.AddrPortFrom(serviceIPFor(f.Destination), f.Port)
		deny := isolatingPolicy("pod0", policy.Egress, policy.Rule{
			Action: policy.Deny, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: hostPrefix(f.serviceAddr.Addr())}}}, AllPorts: true,
		})
		deny.Tier = policy.Admin
		deny.Namespace = ""
		deny.Namespaces = labels.Everything()
		l.enforcePolicies(deny)
		if !l.connects(f, longTimeout) {
			t.Error("a Deny of the Service IP blocked traffic to the backend")
		}
	})
}
