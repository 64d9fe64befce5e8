package engine

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy"
)

// TestNodesUseCacheUntilInformerSyncs checks that Nodes serves the cached nodes while the API server is unavailable,
// and replaces them once the informer has synced.
func TestNodesUseCacheUntilInformerSyncs(t *testing.T) {
	client := fake.NewClientset(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n3", UID: "u3"}})
	apiAvailable := make(chan struct{})
	client.PrependReactor("list", "nodes", func(ktesting.Action) (bool, runtime.Object, error) {
		select {
		case <-apiAvailable:
			return false, nil, nil
		default:
			return true, nil, errors.New("away")
		}
	})
	live := overlaykube.New(client, "n1", slog.New(slog.DiscardHandler))
	known := NewNodes(live, testNodes, func() overlay.PodCIDRBounds { return overlay.PodCIDRBounds{Self: "n1"} }, NewClaims(slog.New(slog.DiscardHandler), 7946))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- live.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	if err := known.Wait(ctx); err != nil || len(known.List()) != len(testNodes) {
		t.Fatalf("got error %v and nodes %v, want the cached nodes", err, known.List())
	}
	close(apiAvailable)
	if err := live.WaitSynced(ctx); err != nil {
		t.Fatal(err)
	}
	if nodes := known.List(); len(nodes) != 1 || nodes[0].Name != "n3" {
		t.Errorf("got nodes %v, want only n3", nodes)
	}
}

// signedClaim returns the node's claim (key advertisement), signed with the given epoch (sequence number).
func (n *laneTestNode) signedClaim(t *testing.T, epoch uint64) []byte {
	t.Helper()
	c := n.claim
	c.Epoch = epoch
	ring := n.keys.(*wireguard.Keyring)
	signed, err := claim.Sign(c, n.sign, [claim.Lanes]claim.Signer{ring.SignerFor(c.Keys[0]), ring.SignerFor(c.Keys[1])})
	if err != nil {
		t.Fatal(err)
	}
	return signed
}

// annotatedNodes returns the nodes' Node objects, each annotated with a claim of the given epoch.
func annotatedNodes(t *testing.T, all []*laneTestNode, epoch uint64) (nodes []overlay.Node) {
	t.Helper()
	for _, n := range all {
		node := n.node
		node.Claim = base64.StdEncoding.EncodeToString(n.signedClaim(t, epoch))
		nodes = append(nodes, node)
	}
	return nodes
}

// fixedKeys is a GossipKeys whose keys never change.
type fixedKeys [][]byte

func (k fixedKeys) Keys() ([][]byte, error)  { return k, nil }
func (k fixedKeys) Changed() <-chan struct{} { return nil }

// newCacheFromDisk returns the Cache that n's agent would load from disk when it restarts without an API server.
func newCacheFromDisk(t *testing.T, n *laneTestNode) *Cache {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	live := overlaykube.New(fake.NewClientset(), n.node.Name, log)
	claims := NewClaims(log, 7946)
	cached := LoadCache(log, n.stateDir, claims)
	nodes := NewNodes(live, cached.Nodes, func() overlay.PodCIDRBounds { return overlay.PodCIDRBounds{Self: n.node.Name} }, claims)
	return &Cache{Log: log, Store: n.stateDir, Claims: claims, Nodes: nodes, GossipKeys: fixedKeys{{1}}}
}

// TestCachedClaimsOverrideStaleNodes checks that claims (signed key advertisements) received during an API server
// outage are cached, and take precedence over stale Node objects after a restart. The restart must not change the
// kernel state or the preshared keys.
func TestCachedClaimsOverrideStaleNodes(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	old := annotatedNodes(t, all, 1)
	if err := all[0].stateDir.SaveCache(overlay.Cache{Nodes: old, GossipKeys: [][]byte{{1}}}); err != nil {
		t.Fatal(err)
	}
	a := newCacheFromDisk(t, all[0])
	a.Claims.SetNodes(a.Nodes.List())
	all[1].mustRotate(t)
	awaitRotationComplete(t, all, &now, claim.FirstGeneration+1, PresharedAgreed)
	for _, n := range all {
		from := netip.AddrPortFrom(n.node.InternalIPs[0], 7946)
		if err := a.Claims.Verify(claim.GossipClaim{Name: n.node.Name, Address: from, Record: n.signedClaim(t, 2)}); err != nil {
			t.Fatal(err)
		}
	}
	waitUntilCached(t, a, all[1].signedClaim(t, 2))

	all[0].restart()
	again := newCacheFromDisk(t, all[0])
	o := Observation{now: now, nodes: old, claims: again.Claims.SetNodes(old), members: []overlay.Member{{Name: "n2", Alive: true}}, deviceState: all[0].deviceState}
	keys, paths, err := all[0].Step(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if plan := overlay.Diff(o.deviceState, all[0].desiredMesh(o, keys, paths)); !plan.Empty() {
		t.Errorf("got a plan after a restart, want none:\n%s", plan)
	}
	if kept, err := all[0].stateDir.LoadPresharedKeys(); err != nil || len(kept) != claim.Lanes {
		t.Errorf("got %d preshared keys on disk (%v), want one per lane", len(kept), err)
	}
	old[1].UID = "reborn"
	if claims := again.Claims.SetNodes(old); len(claims) != 1 || claims[0].Node != "n1" {
		t.Errorf("got claims %v after n2 was recreated, want only n1's", claims)
	}
}

// TestPinnedSigningKeySurvivesRestart checks that once a node's signing key has been used in gossip, changing the
// Node's annotation does not replace that key, before or after an agent restart. The reported problem must name the
// node and the command that accepts the new key, but must not quote an invalid annotation.
func TestPinnedSigningKeySurvivesRestart(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	victim, thief := all[1], newLaneTestNodes(t, true, true)[1]
	nodes := annotatedNodes(t, all, 1)
	if err := all[0].stateDir.SaveCache(overlay.Cache{Nodes: nodes, GossipKeys: [][]byte{{1}}}); err != nil {
		t.Fatal(err)
	}
	a := newCacheFromDisk(t, all[0])
	a.Claims.SetNodes(a.Nodes.List())
	from := netip.AddrPortFrom(victim.node.InternalIPs[0], 7946)
	if err := a.Claims.Verify(claim.GossipClaim{Name: "n2", Address: from, Record: victim.signedClaim(t, 2)}); err != nil {
		t.Fatal(err)
	}
	waitUntilCached(t, a, victim.signedClaim(t, 2))
	forged := annotatedNodes(t, []*laneTestNode{all[0], thief}, 9)
	for when, a := range map[string]*Cache{"live": a, "after a restart": newCacheFromDisk(t, all[0])} {
		claims := a.Claims.SetNodes(forged)
		if len(claims) != 2 || claims[1].Epoch != 2 || claims[1].Keys != victim.claim.Keys {
			t.Errorf("%s: got claims %+v, want the victim's own", when, claims)
		}
		problems := strings.Join(agentapi.ProblemTexts(a.Claims.Problems()), "\n")
		if !strings.Contains(problems, "kubectl kith mesh accept n2`") || !strings.Contains(problems, thief.node.SigningKey) {
			t.Errorf("%s: problems %s", when, problems)
		}
		odd := forged[1]
		odd.SigningKey = "$(reboot)"
		a.Claims.SetNodes([]overlay.Node{forged[0], odd})
		if problems := strings.Join(agentapi.ProblemTexts(a.Claims.Problems()), "\n"); strings.Contains(problems, "reboot") || !strings.Contains(problems, "node n2") {
			t.Errorf("%s: problems %s", when, problems)
		}
		changed := a.Claims.Changed()
		<-changed // drain the notification for the earlier claims
		a.Claims.SetAcceptedKeys(map[string]claim.Acceptance{"n2": {UID: thief.node.UID, Key: thief.claim.SigningKey}})
		select {
		case <-changed:
		default:
			t.Errorf("%s: Changed did not fire after Accept", when)
		}
		if claims := a.Claims.SetNodes(forged); claims[1].Epoch != 9 || slices.ContainsFunc(a.Claims.Problems(), func(p agentapi.Problem) bool { return p.Code == agentapi.CodeSigningKeyChanged }) {
			t.Errorf("%s: got claims %+v after Accept, want the new key's and no problems", when, claims)
		}
	}
}

// TestAdvertisedIPOverridesNodeStatusForIPBlocks checks which underlay IP an ipBlock rule compares when a packet comes
// from a node's mesh IP. It must be the IP in the node's signed claim, because other clients can write the Node's
// status. The status is used until a claim is known, and afterwards supplies only additional addresses.
func TestAdvertisedIPOverridesNodeStatusForIPBlocks(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	a := newCacheFromDisk(t, all[0])
	nodes := annotatedNodes(t, all, 1)
	for i := range nodes {
		nodes[i].RequestedPodCIDRs = nodes[i].PodCIDRs
	}
	nodes[1].InternalIPs = kithtest.Addrs("203.0.113.7", "192.0.2.2", "2001:db8::2")
	nodeIPs := func() []netip.Addr {
		granted := overlay.Grant(overlay.PodCIDRBounds{Self: "n1"}, a.Claims.withEndpointIPs(nodes), nil).Nodes
		n := policy.Node{Addresses: granted[1].Addresses, UnverifiedIPs: granted[1].UnverifiedIPs, MeshIPs: overlay.MeshAddresses(granted[1].PodCIDRs)}
		return slices.Concat([]netip.Addr{n.NodeIPForMeshIP(n.MeshIPs[0], policy.Accept)}, n.Addresses, n.UnverifiedIPs)
	}
	if got, want := nodeIPs(), kithtest.Addrs("203.0.113.7", "203.0.113.7", "2001:db8::2", "192.0.2.2"); !slices.Equal(got, want) {
		t.Errorf("without a claim %v, want %v", got, want)
	}
	a.Claims.SetNodes(nodes)
	select {
	case <-a.Claims.Changed():
	default:
		t.Error("Changed did not fire for new claims")
	}
	if got, want := nodeIPs(), kithtest.Addrs("192.0.2.2", "192.0.2.2", "203.0.113.7", "2001:db8::2"); !slices.Equal(got, want) {
		t.Errorf("with its claim %v, want %v", got, want)
	}
	nodes[1].InternalIPs = kithtest.Addrs("203.0.113.7") // remove the real address from the status
	if got := nodeIPs()[0]; got != kithtest.Addrs("192.0.2.2")[0] {
		t.Errorf("ipBlock rules use %v, want the claimed IP", got)
	}
	nodes[1].UID = "reborn"
	if got := nodeIPs()[0]; got != kithtest.Addrs("203.0.113.7")[0] {
		t.Errorf("got %v after the Node was recreated, want the IP in its status", got)
	}
}

// TestPodCIDRCoveringAdvertisedIPIsRejectedAtFirstStart checks that an agent without a cache rejects a pod CIDR that
// covers an IP in an older node's signed claim. The very first validation must reject the CIDR, because an accepted
// CIDR is not revoked later.
func TestPodCIDRCoveringAdvertisedIPIsRejectedAtFirstStart(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	all[1].claim.Endpoints = []netip.AddrPort{netip.MustParseAddrPort("10.50.0.2:51820")}
	older := annotatedNodes(t, all, 1)[1]
	thief := corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "thief", UID: "t", CreationTimestamp: metav1.Unix(99, 0)},
		Spec:       corev1.NodeSpec{PodCIDRs: []string{"10.50.0.0/24"}},
	}
	client := fake.NewClientset(&thief, &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: older.Name, UID: "uid-n2", CreationTimestamp: metav1.Unix(9, 0),
		Annotations: map[string]string{claim.SigningKeyAnnotation: older.SigningKey, claim.Annotation: older.Claim},
	}})
	log := slog.New(slog.DiscardHandler)
	live := overlaykube.New(client, "n1", log)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	done := make(chan error)
	go func() { done <- live.Run(ctx) }()
	if err := live.WaitSynced(ctx); err != nil {
		t.Fatal(err)
	}
	known := NewNodes(live, nil, func() overlay.PodCIDRBounds { return overlay.PodCIDRBounds{Self: "n1"} }, NewClaims(log, 7946))
	for _, n := range known.List() {
		if n.Name == "thief" && len(n.PodCIDRs) > 0 {
			t.Errorf("granted %v, which covers the claimed IP of n2", n.PodCIDRs)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// waitUntilCached runs the Cache until the saved file contains the given signed claim.
func waitUntilCached(t *testing.T, a *Cache, record []byte) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	done := make(chan error)
	go func() { done <- a.Run(ctx) }()
	a.MarkDirty()
	for found := false; !found; {
		m, err := a.Store.LoadCache()
		if err != nil || ctx.Err() != nil {
			t.Fatalf("the claim was not cached: %v, %v", err, ctx.Err())
		}
		for _, n := range m.Nodes {
			got, _ := base64.StdEncoding.DecodeString(n.Claim)
			found = found || bytes.Equal(got, record)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
