package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/internal/pace"
)

// largeCluster simulates too many nodes for a full mesh. Every node runs the real agent logic, but only a node that has
// joined has all peers. The initial nodes see only the joined ones. Claims travel only through the Nodes, as they do
// once gossip is saturated.
type largeCluster struct {
	*simulation
	size        int
	all, joined []*largeNode
	nodeWrites  int
}

// largeNode replaces a simAgent's view of the API server and of gossip.
type largeNode struct {
	*simAgent
	cluster    *largeCluster
	object     overlay.Node
	annotation claimAnnotation
	memberFrom time.Duration // when the node has entered gossip
}

const (
	largeStepPerNode = 60 * time.Microsecond // the assumed time of a reconciliation
	largeGossipDelay = 2 * time.Second
)

// forLargeCluster runs a scenario on a cluster of the given key generation, after one node has joined.
func forLargeCluster(t *testing.T, generation uint32, scenario func(*largeCluster)) {
	size := min(testscale.Count(t, 100), 1000)
	failure := simulate(t, "", testscale.Seed(t, 0), nil, func(s *simulation) {
		c, site := &largeCluster{simulation: s, size: size}, &simSite{}
		for i := range size - 2 {
			n := c.addNode(fmt.Sprintf("n%04d", i), site)
			n.disk.generation = generation
			c.start(n)
		}
		c.join("n0000-first")
		c.runUntil(time.Minute, c.describeUnsettledNode)
		scenario(c)
	})
	if failure != "" {
		t.Error(failure)
	}
}

func (c *largeCluster) addNode(name string, site *simSite) *simNode {
	i, step := len(c.nodes), time.Duration(c.size)*largeStepPerNode
	n := &simNode{
		sim: c.simulation, name: name, site: site, powered: true, lastInitiationFrom: map[int]time.Duration{},
		address:         netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}),
		podCIDR:         netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24),
		reconcilePeriod: step + pace.PauseAfter(c.size, step),
	}
	for lane := range n.lanes {
		n.lanes[lane] = &wgDevice{node: n, lane: lane}
	}
	n.formatDisk()
	n.disk.cache.claims = make([]claim.Claim, 1) // every node has index 0, and caches only its own claim
	c.nodes = append(c.nodes, n)
	return n
}

func (c *largeCluster) start(machine *simNode) *largeNode {
	machine.startAgent()
	a := machine.agent
	n := &largeNode{simAgent: a, cluster: c, memberFrom: c.now + largeGossipDelay, object: overlay.Node{
		Name: a.name, UID: a.name, Created: c.simClock.start.Add(time.Duration(len(c.all))),
		PodCIDRs: []netip.Prefix{a.podCIDR}, InternalIPs: []netip.Addr{a.address},
	}}
	a.known.nodes = []overlay.Node{n.object}
	a.engine.Nodes, a.engine.Claims = n, n
	a.engine.Members, a.tracker.Members = n, n.Members
	a.tickTimer.onExpire, a.gossipTimer.onExpire = n.tick, n.wakePeers
	a.gossipTimer.set(largeGossipDelay)
	c.all = append(c.all, n)
	return n
}

// join adds a node. Its Node exists before its claim.
func (c *largeCluster) join(name string) {
	c.runFor(time.Second)
	machine := c.addNode(name, c.nodes[0].site)
	c.api.claims = nil
	for _, n := range c.all {
		c.api.claims = append(c.api.claims, n.annotation.claim)
		n.kernel.Routes = append(n.kernel.Routes, overlay.Route{CIDR: machine.podCIDR})
	}
	c.joined = append(c.joined, c.start(machine))
}

func (c *largeCluster) describeUnsettledNode() string {
	generation := c.all[0].disk.generation
	for _, n := range c.all {
		status := n.laneSelector.Status()
		if status.Generation != generation || status.SettledGeneration != generation || len(status.AwaitedPeers) > 0 || len(status.Peers) != len(n.visible())-1 {
			return fmt.Sprintf("%s has generation %d, is settled in %d, and awaits %d of %d peers",
				n.name, status.Generation, status.SettledGeneration, len(status.AwaitedPeers), len(status.Peers))
		}
		for _, lane := range n.lanes {
			if slices.ContainsFunc(lane.peers, func(p *wgPeer) bool { return p.current == nil || p.PresharedKey.IsZero() }) {
				return fmt.Sprintf("%s lacks a session with a preshared key on lane %d", n.name, lane.lane)
			}
		}
	}
	return ""
}

// visible returns the node and its peers.
func (n *largeNode) visible() []*largeNode {
	if slices.Contains(n.cluster.joined, n) {
		return n.cluster.all
	}
	return append([]*largeNode{n}, n.cluster.joined...)
}

func (n *largeNode) wakePeers() {
	for _, peer := range n.visible() {
		peer.reconcileSoon()
	}
}

func (n *largeNode) tick() {
	n.tickTimer.set(simTick)
	written := n.annotation.claim.Epoch
	if n.annotation.update(n.disk.ownClaim, []byte{}, n.sim.syncClock()); n.annotation.claim.Epoch != written {
		n.cluster.nodeWrites++
		n.wakePeers()
	}
	select {
	case <-n.laneSelector.stepTimer.C:
		n.reconcileSoon()
	default:
	}
}

func (n *largeNode) List() (out []overlay.Node) {
	for _, peer := range n.visible() {
		out = append(out, peer.object)
	}
	return out
}

func (n *largeNode) Members() (out []overlay.Member) {
	for _, peer := range n.visible() {
		out = append(out, overlay.Member{Name: peer.name, Alive: n.sim.now >= max(n.memberFrom, peer.memberFrom)})
	}
	return out
}

func (n *largeNode) SetNodes([]overlay.Node) (out []claim.Claim) {
	for _, peer := range n.visible() {
		out = append(out, peer.annotation.claim)
	}
	return signedClaims(out)
}

// TestJoinOfLargeClusterChangesFewClaims varies the new node's name, because the lower name of a pair requests the keys.
func TestJoinOfLargeClusterChangesFewClaims(t *testing.T) {
	const maxClaims, maxNodeWrites, limit = 20, 10, 15 * time.Second
	for name, generation := range map[string]uint32{"a-lowest": 53, "n0050-between": 52, "z-highest": 53} {
		t.Run(name, func(t *testing.T) {
			forLargeCluster(t, generation, func(c *largeCluster) {
				c.runFor(unsettledClaimDelay)
				claims, writes := c.epochCounter, c.nodeWrites
				c.join(name)
				start := c.now
				c.runUntil(limit, c.describeUnsettledNode)
				took := c.now - start
				c.runFor(limit)
				claims, writes = c.epochCounter-claims, c.nodeWrites-writes
				for _, n := range c.all {
					if n.annotation.claim.Epoch != n.disk.ownClaim.Epoch { // the write is only postponed
						writes++
					}
				}
				t.Logf("%d nodes: %d claims, %d Node writes, settled after %s", len(c.all), claims, writes, took)
				if claims > maxClaims || writes > maxNodeWrites {
					c.fail("got %d claims and %d Node writes, want at most %d and %d", claims, writes, maxClaims, maxNodeWrites)
				}
			})
		})
	}
}

// TestLargeClusterRotatesDespiteJoins adds a node each minute, and requests a rotation just before or after each join.
func TestLargeClusterRotatesDespiteJoins(t *testing.T) {
	forLargeCluster(t, 53, func(c *largeCluster) {
		const joinAt = 10 * time.Second
		for i, requestAt := range []time.Duration{joinAt - 6*time.Second, joinAt + 2*time.Second} {
			start, requester := c.now, c.joined[0]
			want := requester.disk.generation + 1
			c.inject(requestAt, 0, requester.keyRotation())
			c.runFor(joinAt)
			c.join(fmt.Sprint("n0050-", i))
			c.runUntil(start+time.Minute-c.now, func() string {
				if got := c.all[0].disk.generation; got != want {
					return fmt.Sprintf("got generation %d, want %d", got, want)
				}
				return c.describeUnsettledNode()
			})
			t.Logf("%d nodes: the rotation took %s", len(c.all), c.now-start-requestAt)
			c.runFor(start + time.Minute - c.now)
		}
	})
}
