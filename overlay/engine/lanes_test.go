package engine

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
	"github.com/kithnet/kith/overlay/wireguard"
)

// laneTestNode is a test node that runs a real Lanes against two in-memory WireGuard devices (lanes). A handshake
// completes on a lane if both nodes have matching WireGuard and preshared keys and at least one node has keepalives
// enabled.
type laneTestNode struct {
	*Lanes
	node            overlay.Node
	claim           claim.Claim
	deviceState     overlay.Mesh
	lastHandshakes  map[claim.Key]time.Time
	received        chan []byte
	pendingMessages [][]byte // messages delivered after this round's handshakes
	network         map[string]*laneTestNode
	restart         func()
	sign            claim.Signer
	stateDir        disk.Dir
	agentStopped    bool // the agent is stopped, but the device keeps working
	deadInGossip    bool // gossip reports the node as dead
	diskFull        bool // errors from Step are expected
	badMessages     int  // number of calls to CountBadMessage
	droppedMessages int
	// If intercept is set, it receives the node's outgoing messages instead of their recipients. If delayHandshake is
	// set, it postpones a handshake by returning true.
	intercept      func(message []byte)
	delayHandshake func() bool
}

func (n *laneTestNode) CountBadMessage() { n.badMessages++ }
func (n *laneTestNode) CountInboxFull()  { n.droppedMessages++ }

func (n *laneTestNode) Send(to string, message []byte) {
	if n.intercept != nil {
		n.intercept(message)
		return
	}
	n.network[to].pendingMessages = append(n.network[to].pendingMessages, message)
}
func (n *laneTestNode) Received() <-chan []byte { return n.received }
func (n *laneTestNode) Peers(context.Context) ([]overlay.PeerStatus, error) {
	var out []overlay.PeerStatus
	for key, at := range n.lastHandshakes {
		out = append(out, overlay.PeerStatus{Key: key, LastHandshake: at})
	}
	return out, nil
}

func newLaneTestNodes(t *testing.T, presharedEnabled ...bool) []*laneTestNode {
	t.Helper()
	network := map[string]*laneTestNode{}
	var all []*laneTestNode
	for i, w := range presharedEnabled {
		n := &laneTestNode{received: make(chan []byte, 100), network: network, lastHandshakes: map[claim.Key]time.Time{}}
		public, private, err := ed25519.GenerateKey(nil)
		if err != nil {
			t.Fatal(err)
		}
		name := fmt.Sprintf("n%d", i+1)
		n.node = overlay.Node{
			Name: name, UID: "uid-" + name, PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i+1)), InternalIPs: kithtest.Addrs(fmt.Sprintf("192.0.2.%d", i+1)),
			SigningKey: claim.SigningKey(public).String(),
		}
		sign := func(m []byte) claim.Signature { return claim.Signature(ed25519.Sign(private, m)) }
		n.sign = sign
		n.stateDir = disk.Dir(t.TempDir())
		n.restart = func() {
			keys, err := wireguard.LoadKeys(n.stateDir.File(wireguard.KeyFile))
			if err != nil {
				t.Fatal(err)
			}
			n.Lanes = &Lanes{
				log: slog.New(slog.DiscardHandler), self: name, keys: keys, peers: n, rotation: rotation.New(rekeyHoldTime),
				stepTimer: time.NewTimer(time.Hour),
				inbox:     newInbox(name, n.node.UID, n), updateClaim: func(f func(*claim.Claim)) error { f(&n.claim); return nil },
			}
			n.preshared = newPresharedKeys(n.log, preshared.Self{Name: name, UID: n.node.UID, Sign: sign, Enabled: w}, n.stateDir, n)
			n.requests = n.stateDir
			n.resumeRotationRequest()
		}
		n.restart()
		n.claim = claim.Claim{Node: name, UID: n.node.UID, Endpoints: []netip.AddrPort{netip.AddrPortFrom(n.node.InternalIPs[0], 51820)}}
		n.claim.Keys, n.claim.Generation = n.keys.Public()
		n.claim.SigningKey = claim.SigningKey(public)
		network[name] = n
		all = append(all, n)
	}
	return all
}

// TestPresharedKeysUsePinnedSigningKey checks that preshared key negotiation messages are verified with the signing key
// that this node already trusts for the peer, even if the peer's Node annotation has a different key.
func TestPresharedKeysUsePinnedSigningKey(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	all[1].node.SigningKey = newLaneTestNodes(t, true)[0].node.SigningKey
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}

// stepAllNodes runs one round: it delivers pending messages, runs Step on every node and applies the result, and then
// simulates handshakes.
func stepAllNodes(t *testing.T, all []*laneTestNode, now time.Time) {
	t.Helper()
	v := Observation{now: now}
	for _, n := range all {
		v.nodes, v.claims = append(v.nodes, n.node), append(v.claims, n.claim)
		v.members = append(v.members, overlay.Member{Name: n.node.Name, Alive: !n.agentStopped && !n.deadInGossip})
	}
	for _, n := range all {
		if n.agentStopped {
			continue
		}
		for len(n.received) > 0 {
			n.inbox.enqueue(<-n.received, now)
		}
		v.deviceState, v.sites = n.deviceState, overlay.NewSites(n.node.Name, v.nodes)
		keys, paths, err := n.Step(t.Context(), v)
		if err != nil && !n.diskFull {
			t.Fatal(err)
		}
		want := n.desiredMesh(v, keys, paths)
		plan := overlay.Diff(n.deviceState, want)
		n.checkRouteMoves(t, all, plan)
		for _, step := range plan.Steps {
			if s, ok := step.(overlay.RemovePeer); ok {
				delete(n.lastHandshakes, s.Key)
			}
		}
		n.deviceState = want
	}
	for _, a := range all {
		for _, b := range all {
			a.tryHandshakes(b, now)
		}
		for _, message := range a.pendingMessages {
			a.received <- message
		}
		a.pendingMessages = nil
	}
}

func (n *laneTestNode) desiredMesh(v Observation, keys [claim.Lanes]claim.Key, paths map[string]overlay.Path) overlay.Mesh {
	local := overlay.Local{Name: n.node.Name, Keys: keys, ListenPort: 51820, UnderlayMTU: 1500, Keepalive: 10 * time.Second}
	want, _ := overlay.Compute(local, v.nodes, v.claims, paths)
	return want
}

// checkRouteMoves fails the test if plan moves a route to a lane on which the same plan recreates the peer. That peer
// would have no session yet, so packets would be lost.
func (n *laneTestNode) checkRouteMoves(t *testing.T, all []*laneTestNode, plan overlay.Plan) {
	t.Helper()
	made := map[overlay.LaneRef]map[string]bool{{Lane: 0}: {}, {Lane: 1}: {}}
	for _, step := range plan.Steps {
		if s, ok := step.(overlay.SetPeer); ok && s.New {
			made[s.LaneRef][s.Name] = true
		}
	}
	for _, step := range plan.Steps {
		s, ok := step.(overlay.SetRoute)
		had := slices.ContainsFunc(n.deviceState.Routes, func(r overlay.Route) bool { return ok && r.CIDR == s.Route.CIDR })
		for _, o := range all {
			if had && o.node.PodCIDRs[0] == s.Route.CIDR && made[overlay.LaneRef{Lane: s.Route.Lane}][o.node.Name] {
				t.Errorf("%s moves its route to %s to lane %d, where the peer is recreated:\n%s", n.node.Name, o.node.Name, s.Route.Lane, plan)
			}
		}
	}
}

func (n *laneTestNode) tryHandshakes(o *laneTestNode, now time.Time) {
	for lane := range claim.Lanes {
		mine, ok := n.findPeer(o, lane)
		theirs, known := o.findPeer(n, lane)
		if ok && known && mine.PresharedKey == theirs.PresharedKey && mine.Keepalive+theirs.Keepalive > 0 && (n.delayHandshake == nil || !n.delayHandshake()) {
			n.lastHandshakes[mine.Key] = now
		}
	}
}

func (n *laneTestNode) findPeer(o *laneTestNode, lane int) (overlay.Peer, bool) {
	for _, p := range n.deviceState.Lanes[lane].Peers {
		if p.Key == o.deviceState.Lanes[lane].Key {
			return p, true
		}
	}
	return overlay.Peer{}, false
}

// awaitRotationComplete runs rounds until all nodes send with the given key generation, and the preshared key of each
// sending lane is in state want.
func awaitRotationComplete(t *testing.T, all []*laneTestNode, now *time.Time, generation uint32, want PresharedState) {
	t.Helper()
	for range 400 {
		*now = now.Add(activeStepInterval)
		stepAllNodes(t, all, *now)
		done := true
		for _, n := range all {
			state := n.Status()
			done = done && state.SettledGeneration >= generation && len(state.Peers) == len(all)-1
			for _, p := range state.Peers {
				done = done && p.Lane == int(generation%claim.Lanes) && p.Preshared[p.Lane] == want
			}
		}
		if done {
			return
		}
	}
	for _, n := range all {
		t.Logf("%s: %+v", n.node.Name, n.Status())
	}
	t.Fatalf("nodes did not settle in generation %d with preshared keys %s", generation, want)
}

func TestEachRotationNegotiatesPresharedKeys(t *testing.T) {
	all := newLaneTestNodes(t, true, true, true)
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	for g := uint32(claim.FirstGeneration + 1); g < claim.FirstGeneration+6; g++ {
		if got := all[int(g)%len(all)].mustRotate(t); got != g {
			t.Fatalf("Rotate returned generation %d, want %d", got, g)
		}
		awaitRotationComplete(t, all, &now, g, PresharedAgreed)
		// A restarted agent loads the preshared keys from disk, so nothing changes.
		before := all[0].deviceState
		all[0].restart()
		stepAllNodes(t, all, now)
		if plan := overlay.Diff(before, all[0].deviceState); !plan.Empty() {
			t.Fatalf("got a plan after a restart, want none:\n%s", plan)
		}
	}
}

func TestWireGuardKeysRotateOnSchedule(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	for _, n := range all {
		n.rotationInterval = 10 * time.Minute
	}
	now = now.Add(10 * time.Minute)
	for _, n := range all {
		for key := range n.lastHandshakes {
			n.lastHandshakes[key] = now
		}
	}
	awaitRotationComplete(t, all, &now, claim.FirstGeneration+1, PresharedAgreed)
}

func TestWireGuardKeysRotateWithPresharedKeysDisabled(t *testing.T) {
	now := time.Now()
	all := newLaneTestNodes(t, false, false)
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedOff)
	all[0].mustRotate(t)
	awaitRotationComplete(t, all, &now, claim.FirstGeneration+1, PresharedOff)
}

// TestPresharedKeyIsReportedAsDeclinedIfPeerDisablesIt checks that the mesh converges if one node has preshared keys
// disabled, and that the other node reports the key as declined.
func TestPresharedKeyIsReportedAsDeclinedIfPeerDisablesIt(t *testing.T) {
	now := time.Now()
	all := newLaneTestNodes(t, true, false)
	for range 40 {
		now = now.Add(activeStepInterval)
		stepAllNodes(t, all, now)
	}
	if p := all[0].Status().Peers["n2"]; p.Preshared[p.Lane] != PresharedDeclined || all[0].Status().SettledGeneration != claim.FirstGeneration {
		t.Errorf("got status %+v, want settled with declined preshared keys", all[0].Status())
	}
}

// TestRotationWaitsForStoppedAgent checks that nodes complete one key rotation while one agent is stopped, but postpone
// the second rotation. The second would rekey the lane that the stopped node still sends on. The agent catches up when
// it resumes.
func TestRotationWaitsForStoppedAgent(t *testing.T) {
	all := newLaneTestNodes(t, true, true, true)
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	all[2].agentStopped = true
	sent := all[2].deviceState.Lanes[claim.FirstGeneration%claim.Lanes].Key
	for range 2 {
		all[0].mustRotate(t)
		for range 60 {
			now = now.Add(activeStepInterval)
			stepAllNodes(t, all, now)
		}
	}
	for _, n := range all[:2] {
		if s := n.Status(); s.Generation != claim.FirstGeneration+1 || s.Peers["n3"].Lane != claim.FirstGeneration%claim.Lanes {
			t.Errorf("%s: %+v", n.node.Name, s)
		}
		if _, ok := n.findPeer(all[2], claim.FirstGeneration%claim.Lanes); !ok || all[2].deviceState.Lanes[claim.FirstGeneration%claim.Lanes].Key != sent {
			t.Errorf("%s has lost the lane to the stopped node", n.node.Name)
		}
	}
	if held := all[0].Status().BlockedBy; !slices.Equal(held, []string{"n2", "n3"}) && !slices.Equal(held, []string{"n3"}) {
		t.Errorf("got HeldBy %v, want it to include n3", held)
	}
	all[2].agentStopped = false
	awaitRotationComplete(t, all, &now, claim.FirstGeneration+2, PresharedAgreed)
}

// TestPresharedKeysAreRenegotiatedAfterStateLoss checks that a node reconnects after losing its preshared keys and its
// device state.
func TestPresharedKeysAreRenegotiatedAfterStateLoss(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	now := time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	all[1].restart()
	all[1].preshared = newPresharedKeys(all[1].log, preshared.Self{
		Name: "n2", UID: all[1].node.UID, Sign: all[1].sign, Enabled: true,
	}, disk.Dir(t.TempDir()), all[1])
	all[1].deviceState, all[1].lastHandshakes = overlay.Mesh{}, map[claim.Key]time.Time{}
	now = now.Add(4 * time.Minute)
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}
