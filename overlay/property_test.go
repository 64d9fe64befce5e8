package overlay

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay/claim"
)

// randomNodes generates a small cluster in which pod CIDRs, IPs and keys often collide.
func randomNodes(r *rand.Rand) ([]Node, []claim.Claim) {
	var nodes []Node
	var claims []claim.Claim
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		if r.IntN(5) == 0 {
			continue
		}
		n := Node{Name: name, Created: time.Unix(int64(r.IntN(3)), 0), InternalIPs: kithtest.Addrs(fmt.Sprintf("172.18.0.%d", r.IntN(9)+1))}
		for range r.IntN(4) {
			n.RequestedPodCIDRs = append(n.RequestedPodCIDRs, netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/%d", r.IntN(6), 22+r.IntN(3))).Masked())
		}
		if r.IntN(3) > 0 {
			n.RequestedPodCIDRs = append(n.RequestedPodCIDRs, netip.MustParsePrefix(fmt.Sprintf("fd00:0:0:%d::/64", r.IntN(6))))
		}
		nodes = append(nodes, n)
		if r.IntN(6) > 0 {
			c := claim.Claim{Node: name, Keys: letterKeys(byte('a' + r.IntN(6)))}
			if r.IntN(2) == 0 {
				c.Endpoints = kithtest.AddrPorts("9.9.9.9:9")
			}
			claims = append(claims, c)
		}
	}
	return Grant(PodCIDRBounds{Self: "a"}, nodes, nil).Nodes, claims
}

func randomPaths(r *rand.Rand) map[string]Path {
	paths := map[string]Path{}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		paths[name] = Path{Lane: r.IntN(claim.Lanes), PresharedKeys: [claim.Lanes]PresharedKey{{byte(r.IntN(2))}, {byte(r.IntN(2))}}}
	}
	return paths
}

func TestComputeIgnoresInputOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 2))
	for range 300 {
		nodes, claims := randomNodes(r)
		paths := randomPaths(r)
		want, problems := Compute(testLocal(), nodes, claims, paths)
		for range 5 {
			r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
			r.Shuffle(len(claims), func(i, j int) { claims[i], claims[j] = claims[j], claims[i] })
			got, again := Compute(testLocal(), nodes, claims, paths)
			if diff := diffMesh(want, got); diff != "" || !slices.Equal(problems, again) {
				t.Fatalf("shuffled input changes the mesh: %s\nproblems %v\nand %v", diff, problems, again)
			}
			if plan := Diff(want, got); !plan.Empty() {
				t.Fatalf("resync makes a plan:\n%s", plan)
			}
		}
	}
}

func TestAllowedIPsNeverOverlap(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 3), 4))
	for range 300 {
		nodes, claims := randomNodes(r)
		m, _ := Compute(testLocal(), nodes, claims, randomPaths(r))
		assigned := slices.Clone(m.LocalPodCIDRs)
		for lane := range m.Lanes {
			assigned := assigned
			for _, p := range m.Lanes[lane].Peers {
				for _, cidr := range p.AllowedIPs {
					if i := slices.IndexFunc(assigned, cidr.Overlaps); i >= 0 {
						t.Fatalf("lane %d: %s of %s overlaps %s", lane, cidr, p.Name, assigned[i])
					}
					assigned = append(assigned, cidr)
				}
			}
		}
	}
}

// TestApplyingPlanProducesDesiredMesh applies random plans to a model of the kernel, and checks the invariants after
// every step and the result at the end.
func TestApplyingPlanProducesDesiredMesh(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 5), 6))
	for range 1000 {
		nodes, claims := randomNodes(r)
		have, _ := Compute(testLocal(), nodes, claims, randomPaths(r))
		nodes, claims = randomNodes(r)
		want, _ := Compute(testLocal(), nodes, claims, randomPaths(r))
		if r.IntN(4) == 0 {
			have = Mesh{LocalPodCIDRs: have.LocalPodCIDRs}
		}
		k := newKernelModel(have)
		plan := Diff(have, want)
		for _, step := range plan.Steps {
			k.applyStep(t, step)
			k.checkInvariants(t, have, want, plan)
		}
		if left := Diff(k.currentMesh(), want); !left.Empty() {
			t.Fatalf("after\n%s\nthese steps remain\n%s", plan, left)
		}
		// Compare the preshared keys directly, because the check above relies on Diff and would miss anything that Diff
		// ignores.
		if got := presharedKeysOf(k.currentMesh()); !maps.Equal(got, presharedKeysOf(want)) {
			t.Fatalf("after\n%s\npreshared keys %v, want %v", plan, got, presharedKeysOf(want))
		}
	}
}

// presharedKeysOf returns the first byte of each peer's preshared key, keyed by device index and public key.
func presharedKeysOf(m Mesh) map[string]byte {
	out := map[string]byte{}
	for i, lane := range m.Lanes {
		for _, p := range lane.Peers {
			out[fmt.Sprint(i, p.Key)] = p.PresharedKey[0]
		}
	}
	return out
}

// kernelModel simulates the effect of plan steps on WireGuard and the routing table.
type kernelModel struct {
	mesh  Mesh
	lanes [claim.Lanes]kernelDeviceModel
}

type kernelDeviceModel struct {
	allowedIPOwners map[netip.Prefix]claim.Key
	peers           map[claim.Key]Peer
}

func newKernelModel(m Mesh) *kernelModel {
	k := &kernelModel{mesh: m}
	for i, lane := range m.Lanes {
		k.lanes[i] = kernelDeviceModel{allowedIPOwners: make(map[netip.Prefix]claim.Key), peers: make(map[claim.Key]Peer)}
		for _, p := range lane.Peers {
			k.lanes[i].peers[p.Key] = p
			for _, cidr := range p.AllowedIPs {
				k.lanes[i].allowedIPOwners[cidr] = p.Key
			}
		}
		k.mesh.Lanes[i].Addresses = slices.Clone(lane.Addresses)
	}
	k.mesh.Routes, k.mesh.LocalPodCIDRs = slices.Clone(m.Routes), slices.Clone(m.LocalPodCIDRs)
	return k
}

func (k *kernelModel) applyStep(t *testing.T, step Step) {
	t.Helper()
	switch s := step.(type) {
	case SetPeer:
		lane := k.lanes[s.Lane]
		p, exists := lane.peers[s.Key]
		if exists == s.New {
			t.Fatalf("%s: exists is %t", s, exists)
		}
		p.Key = s.Key
		if s.New {
			p.PresharedKey = s.PresharedKey
		} else if !s.PresharedKey.IsZero() {
			t.Fatalf("%s: sets a preshared key on an existing peer, which keeps its old session", s)
		}
		if s.Endpoint.IsValid() {
			p.Endpoint = s.Endpoint
		}
		if s.Keepalive != nil {
			p.Keepalive = *s.Keepalive
		}
		lane.peers[s.Key] = p
		for _, cidr := range s.AddAllowedIPs {
			lane.allowedIPOwners[cidr] = s.Key
		}
	case RemoveAllowedIPs:
		for _, cidr := range s.CIDRs {
			delete(k.lanes[s.Lane].allowedIPOwners, cidr)
		}
	case RemovePeer:
		delete(k.lanes[s.Lane].peers, s.Key)
		for cidr, owner := range k.lanes[s.Lane].allowedIPOwners {
			if owner == s.Key {
				delete(k.lanes[s.Lane].allowedIPOwners, cidr)
			}
		}
	default:
		k.applyLinkStep(t, step)
	}
}

func (k *kernelModel) applyLinkStep(t *testing.T, step Step) {
	t.Helper()
	m := &k.mesh
	switch s := step.(type) {
	case CreateDevice:
		m.Lanes[s.Lane].Device = testLocal().Devices[s.Lane]
	case SetKey:
		if len(k.lanes[s.Lane].peers) > 0 {
			t.Fatalf("%s: peers keep their handshakes", s)
		}
		m.Lanes[s.Lane].Key = s.Key
	case SetPort:
		m.Lanes[s.Lane].ListenPort = s.Port
	case SetMTU:
		m.Lanes[s.Lane].MTU = s.MTU
	case SetUp:
		m.Lanes[s.Lane].Up = true
	case AddAddress:
		m.Lanes[s.Lane].Addresses = append(m.Lanes[s.Lane].Addresses, s.Addr)
	case RemoveAddress:
		m.Lanes[s.Lane].Addresses = slices.DeleteFunc(m.Lanes[s.Lane].Addresses, func(a netip.Addr) bool { return a == s.Addr })
	case SetRoute:
		k.removeRoutesTo(s.Route.CIDR)
		m.Routes = append(m.Routes, s.Route)
	case AddUnreachable:
		k.removeRoutesTo(s.CIDR)
		m.LocalPodCIDRs = append(m.LocalPodCIDRs, s.CIDR)
	case RemoveRoute:
		m.Routes = slices.DeleteFunc(m.Routes, func(r Route) bool { return r.CIDR == s.CIDR && r.Lane == s.Lane })
	case RemoveUnreachable:
		k.removeRoutesTo(s.CIDR)
	default:
		t.Fatalf("unknown step %T", step)
	}
}

func (k *kernelModel) removeRoutesTo(cidr netip.Prefix) {
	k.mesh.Routes = slices.DeleteFunc(k.mesh.Routes, func(r Route) bool { return r.CIDR == cidr })
	k.mesh.LocalPodCIDRs = slices.DeleteFunc(k.mesh.LocalPodCIDRs, func(p netip.Prefix) bool { return p == cidr })
}

func (k *kernelModel) currentMesh() Mesh {
	m := k.mesh
	for i, lane := range k.lanes {
		m.Lanes[i].Peers = nil
		for _, p := range lane.peers {
			p.AllowedIPs = nil
			for cidr, owner := range lane.allowedIPOwners {
				if owner == p.Key {
					p.AllowedIPs = append(p.AllowedIPs, cidr)
				}
			}
			m.Lanes[i].Peers = append(m.Lanes[i].Peers, p)
		}
	}
	m.Sort()
	return m
}

// checkInvariants checks the modeled kernel between two steps of a plan. A CIDR that is an allowed IP both before and
// after the plan must be an allowed IP after every step. Likewise, a CIDR that has a route (to a device, or
// unreachable) before and after the plan must never be without a route.
func (k *kernelModel) checkInvariants(t *testing.T, have, want Mesh, plan Plan) {
	t.Helper()
	both := func(a, b []netip.Prefix) (out []netip.Prefix) {
		for _, p := range a {
			if slices.Contains(b, p) {
				out = append(out, p)
			}
		}
		return out
	}
	for i, lane := range k.lanes {
		for _, cidr := range both(allowedIPsOf(have.Lanes[i]), allowedIPsOf(want.Lanes[i])) {
			if _, ok := lane.allowedIPOwners[cidr]; !ok && !peerIsRecreated(have.Lanes[i], want.Lanes[i], cidr) {
				t.Fatalf("%s is no peer's allowed IP on lane %d during the plan\n%s", cidr, i, plan)
			}
		}
	}
	routedNow := slices.Concat(mainTableCIDRs(k.mesh.Routes), k.mesh.LocalPodCIDRs)
	routedCIDRs := func(m Mesh) []netip.Prefix { return slices.Concat(mainTableCIDRs(m.Routes), m.LocalPodCIDRs) }
	for _, cidr := range both(routedCIDRs(have), routedCIDRs(want)) {
		if !slices.Contains(routedNow, cidr) {
			t.Fatalf("%s has no route during the plan\n%s", cidr, plan)
		}
	}
}

// peerIsRecreated reports whether the peer that has cidr as an allowed IP is recreated to change its preshared key.
// That happens only on the WireGuard device that carries no traffic, so it is harmless that cidr briefly has no peer.
func peerIsRecreated(have, want Lane, cidr netip.Prefix) bool {
	for _, p := range have.Peers {
		for _, q := range want.Peers {
			if p.Key == q.Key && p.PresharedKey != q.PresharedKey && slices.Contains(p.AllowedIPs, cidr) {
				return true
			}
		}
	}
	return false
}

func allowedIPsOf(l Lane) (out []netip.Prefix) {
	for _, p := range l.Peers {
		out = append(out, p.AllowedIPs...)
	}
	return out
}

func BenchmarkComputeAndDiff(b *testing.B) {
	var nodes []Node
	var claims []claim.Claim
	for i := range 1000 {
		var k claim.Key
		k[0], k[1], k[2] = byte(i), byte(i>>8), 1
		nodes = append(nodes, Node{
			Name:        fmt.Sprintf("n%d", i),
			PodCIDRs:    kithtest.Prefixes(fmt.Sprintf("10.%d.%d.0/24", i>>8, i&255)),
			InternalIPs: kithtest.Addrs(fmt.Sprintf("172.18.%d.%d", i>>8, i&255)),
		})
		claims = append(claims, claim.Claim{Node: nodes[i].Name, Keys: [claim.Lanes]claim.Key{k, {31: 1, 0: k[0], 1: k[1]}}})
	}
	have, _ := Compute(testLocal(), nodes, claims, nil)
	for b.Loop() {
		want, _ := Compute(testLocal(), nodes, claims, nil)
		if plan := Diff(have, want); !plan.Empty() {
			b.Fatal(plan)
		}
	}
}
