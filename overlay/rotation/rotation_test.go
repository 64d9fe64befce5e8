package rotation

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay/claim"
)

var testStartTime = time.Unix(1_000_000, 0)

func bothLanes(a bool) [claim.Lanes]bool { return [claim.Lanes]bool{a, a} }

func handshakesAgo(ages ...time.Duration) (out [claim.Lanes]time.Time) {
	for i, age := range ages {
		if age >= 0 {
			out[i] = testStartTime.Add(-age)
		}
	}
	return out
}

func TestDeviceSelectionPrefersSessionThenPresharedKey(t *testing.T) {
	const never = time.Duration(-1)
	for _, test := range []struct {
		name                            string
		localGeneration, peerGeneration uint32
		lane                            int
		handshakes                      [claim.Lanes]time.Time
		agreed                          [claim.Lanes]bool
		want                            int
	}{
		{"no route and no handshake yet", 2, 2, -1, handshakesAgo(never, never), bothLanes(true), 0},
		{"the lower generation decides", 3, 2, -1, handshakesAgo(0, 0), bothLanes(true), 0},
		{"both nodes have the next generation", 3, 3, 0, handshakesAgo(0, 0), bothLanes(true), 1},
		{"no handshake on the new lane yet", 3, 3, 0, handshakesAgo(0, never), bothLanes(true), 0},
		{"no handshake anywhere: stays", 3, 3, 0, handshakesAgo(never, never), bothLanes(true), 0},
		{"the handshake is too old", 3, 3, 1, handshakesAgo(0, RejectAfterTime), bothLanes(true), 0},
		{"only the other lane has a preshared key", 2, 2, 0, handshakesAgo(0, 0), [claim.Lanes]bool{false, true}, 1},
		{"only the preferred lane has a preshared key", 2, 2, 1, handshakesAgo(0, 0), [claim.Lanes]bool{true, false}, 0},
		{"no preshared key at all", 2, 2, 1, handshakesAgo(0, 0), bothLanes(false), 0},
		{"the lane with a preshared key has no session", 2, 2, 0, handshakesAgo(0, never), [claim.Lanes]bool{false, true}, 0},
	} {
		in := Input{Now: testStartTime, Generation: test.localGeneration}
		p := Peer{Generation: test.peerGeneration, Lane: test.lane, Handshake: test.handshakes, PresharedKeyReady: test.agreed}
		if got := in.SendingLane(p); got != test.want {
			t.Errorf("%s: lane %d, want %d", test.name, got, test.want)
		}
	}
}

func TestNodeSkipsKeyGenerationsOnlyWhenFarBehind(t *testing.T) {
	for _, test := range []struct {
		localGeneration uint32
		peerGenerations []uint32
		action          Action
		relabelTo       uint32
		peersAhead      bool
	}{
		{2, nil, NoAction, 0, false},
		{2, []uint32{2, 2}, NoAction, 0, false},
		{2, []uint32{3, 2}, NoAction, 0, true},
		{2, []uint32{4}, NoAction, 0, true},
		{2, []uint32{5}, NoAction, 0, true},
		{2, []uint32{6}, Renumber, 4, true},
		{2, []uint32{7, 7, 8}, Renumber, 6, true},
		{3, []uint32{500, 500, 501}, Renumber, 499, true},
		{2, []uint32{54, 2, 2}, Renumber, 52, true},
		{52, []uint32{54, 52, 52}, NoAction, 0, true},
		{3, []uint32{1 << 31, 3, 3}, NoAction, 0, false},
		{3, []uint32{1<<32 - 1, 3}, NoAction, 0, false},
		{7, []uint32{2, 2}, NoAction, 0, false},
	} {
		in := Input{Generation: test.localGeneration}
		for _, g := range test.peerGenerations {
			in.Peers = append(in.Peers, Peer{Alive: true, Generation: g}, Peer{Generation: 9000})
		}
		if action, to := in.skipAheadIfFarBehind(); action != test.action || to != test.relabelTo || in.PeersAhead() != test.peersAhead {
			t.Errorf("generation %d with peers at %v: got action %d to %d, peers ahead %t", test.localGeneration, test.peerGenerations, action, to, in.PeersAhead())
		}
	}
}

// simCluster simulates nodes and the WireGuard handshakes between them. The nodes' claims (key advertisements) may be
// delayed, reordered or lost.
type simCluster struct {
	*testing.T
	rand              *rand.Rand
	now               time.Time
	nodes             []*simNode
	inFlight          []gossipMessage
	lossRate          float64
	frequentRotations bool // random nodes keep requesting rotations
	lostPackets       int  // packets that could not have been delivered
}

type simClaim struct {
	epoch               uint64
	generation, settled uint32
	keys                [claim.Lanes]int
}

type gossipMessage struct {
	from, to   int
	advertised simClaim
	deliverAt  time.Time
}

type simNode struct {
	simClaim
	rotation    *Rotation
	offline     bool
	oldAgent    bool
	rotationDue bool
	peerClaims  map[int]simClaim
	sendLanes   map[int]int
	handshakes  map[int]*[claim.Lanes]handshake
}

// handshake is one node's record of a completed WireGuard handshake.
type handshake struct {
	localKey, peerKey int // the two nodes' keys at the time of the handshake
	at                time.Time
}

func newSimCluster(t *testing.T, seed uint64, count int) *simCluster {
	w := &simCluster{T: t, rand: rand.New(rand.NewPCG(seed, 7)), now: testStartTime, lossRate: 0.3}
	for range count {
		m := &simNode{
			simClaim: simClaim{generation: claim.FirstGeneration, settled: claim.FirstGeneration}, rotation: New(5 * time.Second),
			peerClaims: map[int]simClaim{}, sendLanes: map[int]int{}, handshakes: map[int]*[claim.Lanes]handshake{},
		}
		m.keys = [claim.Lanes]int{w.rand.Int(), w.rand.Int()}
		w.nodes = append(w.nodes, m)
	}
	return w
}

// tick advances the simulation by 200 ms.
func (c *simCluster) tick() {
	c.now = c.now.Add(200 * time.Millisecond)
	c.deliverClaims()
	if c.frequentRotations && c.rand.IntN(20) == 0 {
		c.nodes[c.rand.IntN(len(c.nodes))].rotationDue = true
	}
	for _, i := range c.rand.Perm(len(c.nodes)) {
		if m := c.nodes[i]; !m.offline {
			c.tryHandshakes(i)
			if c.rand.IntN(3) == 0 {
				c.decide(i)
			}
			c.gossipClaim(i)
		}
	}
}

// gossipClaim sends a node's claim to one random node, with random loss and delay.
func (c *simCluster) gossipClaim(from int) {
	to := c.rand.IntN(len(c.nodes))
	if to != from && c.rand.Float64() >= c.lossRate {
		delay := time.Duration(c.rand.IntN(3000)) * time.Millisecond
		c.inFlight = append(c.inFlight, gossipMessage{from, to, c.nodes[from].simClaim, c.now.Add(delay)})
	}
}

func (c *simCluster) deliverClaims() {
	c.inFlight = slices.DeleteFunc(c.inFlight, func(l gossipMessage) bool {
		if l.deliverAt.After(c.now) {
			return false
		}
		if m := c.nodes[l.to]; !m.offline && (m.peerClaims[l.from].epoch < l.advertised.epoch || m.handshakes[l.from] == nil) {
			c.receiveClaim(m, l)
		}
		return true
	})
}

// receiveClaim stores a peer's claim, and discards the handshakes made with keys that the claim replaces.
func (c *simCluster) receiveClaim(m *simNode, l gossipMessage) {
	if m.handshakes[l.from] == nil {
		m.handshakes[l.from] = &[claim.Lanes]handshake{}
	}
	for lane, key := range l.advertised.keys {
		if m.peerClaims[l.from].keys[lane] != key {
			m.handshakes[l.from][lane] = handshake{}
		}
	}
	m.peerClaims[l.from] = l.advertised
}

// tryHandshakes completes random handshakes between node i and its peers, on the lanes (WireGuard devices) for which
// both nodes know each other's key.
func (c *simCluster) tryHandshakes(i int) {
	a := c.nodes[i]
	for _, j := range slices.Sorted(maps.Keys(a.peerClaims)) {
		b := c.nodes[j]
		for lane := range claim.Lanes {
			if b.offline || c.rand.IntN(4) > 0 || !c.knowEachOthersKeys(i, j, lane) {
				continue
			}
			a.handshakes[j][lane] = handshake{a.keys[lane], b.keys[lane], c.now}
			b.handshakes[i][lane] = handshake{b.keys[lane], a.keys[lane], c.now}
		}
	}
}

func (c *simCluster) knowEachOthersKeys(i, j, lane int) bool {
	a, b := c.nodes[i], c.nodes[j]
	return b.handshakes[i] != nil && a.handshakes[j] != nil && a.peerClaims[j].keys[lane] == b.keys[lane] && b.peerClaims[i].keys[lane] == a.keys[lane]
}

func (c *simCluster) decide(i int) {
	m := c.nodes[i]
	in := Input{Now: c.now, Generation: m.generation, Due: m.rotationDue}
	for _, j := range slices.Sorted(maps.Keys(m.peerClaims)) {
		p := Peer{
			Name: fmt.Sprint(j), Alive: !c.nodes[j].offline, Generation: m.peerClaims[j].generation, SettledGeneration: m.peerClaims[j].settled,
			Lane: -1, PresharedKeyReady: bothLanes(true),
		}
		if lane, ok := m.sendLanes[j]; ok {
			p.Lane = lane
		}
		for lane := range claim.Lanes {
			p.Handshake[lane] = m.handshakes[j][lane].at
		}
		in.Peers = append(in.Peers, p)
	}
	d := m.decide(in)
	for j := range m.peerClaims {
		m.sendLanes[j] = d.Lanes[fmt.Sprint(j)]
	}
	before := m.simClaim
	m.settled = d.SettledGeneration
	c.applyDecision(i, d)
	if before != m.simClaim {
		m.epoch++
	}
}

// decide applies the rules of the node's version. An older agent follows only the majority, or a peer that is one
// generation ahead. The current rules do the same at implausible generations.
func (m *simNode) decide(in Input) Decision {
	if !m.oldAgent {
		return m.rotation.Decide(in)
	}
	const shift = 1 << 30
	in.Generation += shift
	for i := range in.Peers {
		in.Peers[i].Generation += shift
		in.Peers[i].SettledGeneration += shift
	}
	d := m.rotation.Decide(in)
	d.Generation -= shift
	d.SettledGeneration -= shift
	return d
}

func (c *simCluster) applyDecision(i int, d Decision) {
	m := c.nodes[i]
	switch d.Action {
	case Renumber:
		if d.Generation%claim.Lanes != m.generation%claim.Lanes {
			c.Fatalf("node %d relabels generation %d as %d, which swaps its lanes", i, m.generation, d.Generation)
		}
		m.generation = d.Generation
	case Rekey:
		m.generation++
		m.rotationDue = false
		idle := int(m.generation % claim.Lanes)
		for j, other := range c.nodes {
			if j == i || other.offline || m.offline {
				continue
			}
			if lane, ok := other.sendLanes[i]; ok && lane == idle {
				c.Fatalf("node %d renews lane %d, on which node %d sends to it", i, idle, j)
			}
			if lane, ok := m.sendLanes[j]; ok && lane == idle {
				c.Fatalf("node %d renews lane %d, on which it sends to node %d", i, idle, j)
			}
		}
		m.keys[idle] = c.rand.Int()
		for j := range m.handshakes {
			m.handshakes[j][idle] = handshake{}
		}
	}
}

// sendPackets simulates one packet from every online node to every other, and counts the lost ones.
func (c *simCluster) sendPackets() {
	for i, a := range c.nodes {
		for j, b := range c.nodes {
			if i == j || a.offline || b.offline {
				continue
			}
			lane := a.sendLanes[j]
			if b.handshakes[i] == nil || a.handshakes[j] == nil || a.handshakes[j][lane].at.IsZero() || a.handshakes[j][lane].peerKey != b.keys[lane] || b.peerClaims[i].keys[lane] != a.keys[lane] {
				c.lostPackets++
			}
		}
	}
}

// awaitFullMesh advances the simulation until every node can reach every other.
func (c *simCluster) awaitFullMesh() {
	c.lostPackets = 1
	for c.lostPackets > 0 {
		c.tick()
		c.lostPackets = 0
		c.sendPackets()
	}
}

// awaitGeneration advances the simulation until all online nodes send with the given key generation.
func (c *simCluster) awaitGeneration(what string, generation uint32) {
	c.Helper()
	for range 20_000 {
		c.tick()
		c.sendPackets()
		done := true
		for _, m := range c.nodes {
			done = done && (m.offline || m.generation >= generation && m.settled >= generation)
		}
		if done {
			return
		}
	}
	for i, m := range c.nodes {
		c.Logf("node %d: generation %d settled %d offline %t", i, m.generation, m.settled, m.offline)
	}
	c.Fatalf("%s: nodes did not settle in generation %d", what, generation)
}

func TestRotationsLoseNoPackets(t *testing.T) {
	for seed := range testscale.Seeds(t, 40) {
		w := newSimCluster(t, seed, 2+int(seed%5))
		w.awaitFullMesh()
		w.frequentRotations = seed%2 == 1
		for g := uint32(claim.FirstGeneration + 1); g < claim.FirstGeneration+8; g++ {
			w.nodes[w.rand.IntN(len(w.nodes))].rotationDue = true
			if w.rand.IntN(2) == 0 {
				w.nodes[w.rand.IntN(len(w.nodes))].rotationDue = true
			}
			w.awaitGeneration("rotation", g)
		}
		if w.lostPackets > 0 {
			t.Errorf("seed %d: %d packets lost", seed, w.lostPackets)
		}
	}
}

// TestOfflineNodeCatchesUp checks that key rotations continue while a node is offline, and that after it returns, the
// node catches up and can start a rotation.
func TestOfflineNodeCatchesUp(t *testing.T) {
	for seed := range testscale.Seeds(t, 40) {
		w := newSimCluster(t, seed, 4)
		w.awaitFullMesh()
		missed := 1 + uint32(seed%7)
		w.nodes[0].offline = true
		g := uint32(claim.FirstGeneration)
		for range missed {
			g = w.highestGeneration() + 1
			w.nodes[1].rotationDue = true
			w.awaitGeneration("away", g)
		}
		w.nodes[0].offline = false
		w.awaitGeneration("back", g)
		w.nodes[0].rotationDue = true
		w.awaitGeneration("after", w.highestGeneration()+1)
	}
}

// TestNewNodesCatchUpWithMinority adds new nodes that outnumber the old ones, and may have rotated among themselves.
func TestNewNodesCatchUpWithMinority(t *testing.T) {
	const oldNodes, allNodes = 2, 5
	for name, oldAgents := range map[string][]int{"one version": nil, "old nodes have old agents": {0, 1}, "some new nodes too": {0, 1, 2, 3}} {
		t.Run(name, func(t *testing.T) {
			for seed := range testscale.Seeds(t, 8) {
				w := newSimCluster(t, seed, allNodes)
				for _, i := range oldAgents {
					w.nodes[i].oldAgent = true
				}
				generation := []uint32{4, 5, 54, 55}[seed%4]
				for _, m := range w.nodes[:oldNodes] {
					m.generation, m.settled, m.offline = generation, generation, true
				}
				w.awaitFullMesh()
				if seed%8 >= 4 {
					w.nodes[oldNodes].rotationDue = true
					w.awaitGeneration("before the old nodes are known", claim.FirstGeneration+1)
				}
				for _, m := range w.nodes[:oldNodes] {
					m.offline = false
					for i, peer := range w.nodes { // the API server delivers the claims
						if peer != m {
							w.receiveClaim(m, gossipMessage{from: i, advertised: peer.simClaim})
						}
					}
				}
				w.awaitFullMesh()
				w.nodes[0].rotationDue = true
				w.awaitGeneration("after the scale-up", generation+1)
				if w.lostPackets > 0 {
					t.Errorf("seed %d: %d packets lost", seed, w.lostPackets)
				}
			}
		})
	}
}

// TestOneClaimCausesAtMostThreeRotations also checks that one peer cannot use up the generation numbers.
func TestOneClaimCausesAtMostThreeRotations(t *testing.T) {
	for _, claimed := range []uint32{6, 7, 8, 9, 1000, 1 << 24, 1<<24 + 1, 1<<32 - 1} {
		r, generation, rotations := New(0), uint32(5), 0
		for range 100 {
			honest := Peer{Name: "honest", Alive: true, Generation: generation, SettledGeneration: generation, Handshake: handshakesAgo(0, 0)}
			liar := Peer{Name: "liar", Alive: true, Generation: claimed, SettledGeneration: claimed, Handshake: handshakesAgo(0, 0)}
			switch d := r.Decide(Input{Now: testStartTime, Generation: generation, Peers: []Peer{honest, liar}}); d.Action {
			case Renumber:
				generation = d.Generation
			case Rekey:
				generation++
				rotations++
			}
		}
		if rotations > 3 || generation > 1<<24 {
			t.Errorf("a claim of generation %d caused %d rotations, up to generation %d", claimed, rotations, generation)
		}
	}
}

// TestCatchUpWorksAfterHighestCredibleClaim lets one node move the cluster as far ahead as it can. After a day of hourly
// rotations, a majority of new nodes must still follow an old node.
func TestCatchUpWorksAfterHighestCredibleClaim(t *testing.T) {
	follows := func(now time.Time, generation uint32) bool {
		peers := []Peer{{Alive: true, Generation: generation}, {Alive: true, Generation: claim.FirstGeneration}}
		return Input{Now: now, Generation: claim.FirstGeneration, Peers: peers}.PeersAhead()
	}
	for _, year := range []int{2026, 2200} {
		now, highest := time.Date(year, time.January, 1, 0, 0, 0, 0, time.UTC), uint32(0)
		for bit := uint32(1 << 31); bit > 0; bit >>= 1 {
			if follows(now, highest|bit) {
				highest |= bit
			}
		}
		if highest >= 1<<28 {
			t.Errorf("in %d: one node can move the cluster to generation %d, want less than %d", year, highest, 1<<28)
		}
		if !follows(now.Add(24*time.Hour), highest+24) {
			t.Errorf("in %d: new nodes do not catch up a day after a claim of generation %d", year, highest)
		}
	}
}

func (c *simCluster) highestGeneration() (g uint32) {
	for _, m := range c.nodes {
		g = max(g, m.generation)
	}
	return g
}

// TestPeerFarAheadInGenerationDoesNotTriggerRotation checks that a single peer that advertises a very high key
// generation neither starts a rotation nor makes the local node report an unfinished one.
func TestPeerFarAheadInGenerationDoesNotTriggerRotation(t *testing.T) {
	in := Input{Now: testStartTime, Generation: 5}
	for _, name := range []string{"b", "c", "liar"} {
		p := Peer{Name: name, Alive: true, Generation: 5, SettledGeneration: 5, Lane: 1, Handshake: handshakesAgo(0, 0), PresharedKeyReady: bothLanes(true)}
		if name == "liar" {
			p.Generation, p.SettledGeneration = 1<<32-1, 1<<32-1
		}
		in.Peers = append(in.Peers, p)
	}
	r := New(time.Second)
	for range 10 {
		if d := r.Decide(in); d.Action != NoAction || d.SettledGeneration != 5 || d.InProgress {
			t.Fatalf("got unexpected decision %+v", d)
		}
		in.Now = in.Now.Add(time.Second)
	}
}

// TestOnlyLaggingNodesAreReportedAsBlockingRotation checks that Decision.BlockedBy includes a node that lags behind,
// but not the peers that are merely waiting for that node.
func TestOnlyLaggingNodesAreReportedAsBlockingRotation(t *testing.T) {
	in := Input{Now: testStartTime, Generation: 5, Due: true}
	for _, p := range []Peer{{Name: "b"}, {Name: "c"}, {Name: "d"}} {
		p.Alive = true
		p.Generation = 5
		p.Lane = 1
		p.Handshake = handshakesAgo(0, 0)
		p.PresharedKeyReady = bothLanes(true)
		in.Peers = append(in.Peers, p)
	}
	in.Peers[1].Generation = 0
	d := New(0).Decide(in)
	if !slices.Equal(d.BlockedBy, []string{"c"}) || d.Action != NoAction || d.SettledGeneration != 0 {
		t.Errorf("got unexpected decision %+v", d)
	}
	// BlockedBy lists the lagging nodes c and d. It also lists b, because b's settled generation (0) is too low to be
	// explained by waiting for c and d.
	in.Peers[1].Generation = 3
	in.Peers[1].SettledGeneration = 3
	in.Peers[2].Generation = 4
	in.Peers[2].SettledGeneration = 3
	if d := New(0).Decide(in); !slices.Equal(d.BlockedBy, []string{"c", "d", "b"}) || d.Action != NoAction {
		t.Errorf("got unexpected decision %+v", d)
	}
	in.Peers[0].SettledGeneration = 2
	if d := New(0).Decide(in); !slices.Equal(d.BlockedBy, []string{"c", "d"}) || d.Action != NoAction {
		t.Errorf("got unexpected decision %+v", d)
	}
}

func TestLivePeersStillOnOldKeysBlockRotation(t *testing.T) {
	in := Input{Now: testStartTime, Generation: 5, Due: true, Peers: []Peer{
		{Name: "slow", Alive: true, Generation: 5, SettledGeneration: 4, Lane: 1, Handshake: handshakesAgo(0, 0), PresharedKeyReady: bothLanes(true)},
		{Name: "deaf", Alive: true, Generation: 5, SettledGeneration: 5, Lane: 0, Handshake: handshakesAgo(0, -1), PresharedKeyReady: bothLanes(true)},
		{Name: "good", Alive: true, Generation: 5, SettledGeneration: 5, Lane: 1, Handshake: handshakesAgo(0, 0), PresharedKeyReady: bothLanes(true)},
		{Name: "dead", Generation: 3, SettledGeneration: 3, Lane: 1},
	}}
	r := New(0)
	d := r.Decide(in)
	if !slices.Equal(d.BlockedBy, []string{"deaf", "slow"}) || d.Action != NoAction || d.SettledGeneration != 4 || !d.InProgress {
		t.Errorf("got unexpected decision %+v", d)
	}
	in.Peers = in.Peers[2:]
	if d := r.Decide(in); d.Action != Rekey || d.BlockedBy != nil || d.SettledGeneration != 5 {
		t.Errorf("got unexpected decision %+v", d)
	}
}

func TestOnlyOnePauseRestartsTheHold(t *testing.T) {
	in, r := Input{Now: testStartTime, Generation: 5, Due: true}, New(3*time.Second)
	for i, want := range []Action{NoAction, NoAction, Rekey, NoAction, NoAction, Rekey} {
		if got := r.Decide(in).Action; got != want {
			t.Errorf("decision %d: got action %d, want %d", i, got, want)
		}
		in.Now = in.Now.Add(10 * time.Second)
	}
}
