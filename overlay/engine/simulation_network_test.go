package engine

import (
	"container/heap"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/kithnet/kith/overlay"
)

// simClock is a discrete event loop for one goroutine. Events with the same time run in the order in which they were
// scheduled, so a run depends only on its seed. The loop must run in a synctest bubble, because the code under test
// reads the bubble's clock.
type simClock struct {
	start        time.Time
	now          time.Duration
	events       simEvents
	nextSequence uint64
	random       *rand.Rand
	trace        io.Writer // nil disables tracing
}

type simEvent struct {
	at       time.Duration
	sequence uint64
	run      func()
}

type simEvents []*simEvent

func (s simEvents) Len() int { return len(s) }
func (s simEvents) Less(i, j int) bool {
	return s[i].at < s[j].at || s[i].at == s[j].at && s[i].sequence < s[j].sequence
}
func (s simEvents) Swap(i, j int) { s[i], s[j] = s[j], s[i] }
func (s *simEvents) Push(e any)   { *s = append(*s, e.(*simEvent)) }
func (s *simEvents) Pop() any {
	last := (*s)[len(*s)-1]
	*s = (*s)[:len(*s)-1]
	return last
}

func (c *simClock) after(delay time.Duration, run func()) {
	c.nextSequence++
	heap.Push(&c.events, &simEvent{c.now + max(delay, 0), c.nextSequence, run})
}

func (c *simClock) runFor(d time.Duration) {
	end := c.now + d
	for len(c.events) > 0 && c.events[0].at <= end {
		e := heap.Pop(&c.events).(*simEvent)
		c.now = e.at
		e.run()
	}
	c.now = end
}

// syncClock advances the synctest clock to the time of the current event, and returns that time.
func (c *simClock) syncClock() time.Time {
	now := c.start.Add(c.now)
	time.Sleep(time.Until(now))
	return now
}

func (c *simClock) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(c.random.Int64N(int64(high-low)+1))
}

func (c *simClock) logf(format string, args ...any) {
	if c.trace != nil {
		fmt.Fprintf(c.trace, "%8.3f %s\n", c.now.Seconds(), fmt.Sprintf(format, args...))
	}
}

// simTimer is a resettable timer on a simClock. Postponing it does not queue another event.
type simTimer struct {
	clock               *simClock
	onExpire            func()
	deadline, queuedFor time.Duration // when the timer expires, and when its queued event runs; zero if unset
}

func (t *simTimer) pending() bool { return t.deadline != 0 }
func (t *simTimer) stop()         { t.deadline = 0 }

func (t *simTimer) set(delay time.Duration) {
	t.deadline = t.clock.now + max(delay, 1)
	if t.queuedFor != 0 && t.queuedFor <= t.deadline {
		return
	}
	t.queuedFor = t.deadline
	t.clock.after(t.deadline-t.clock.now, t.fire)
}

// setEarlier sets the timer, unless it is already set to expire sooner.
func (t *simTimer) setEarlier(delay time.Duration) {
	if !t.pending() || t.deadline > t.clock.now+delay {
		t.set(delay)
	}
}

func (t *simTimer) fire() {
	if t.queuedFor != t.clock.now {
		return
	}
	t.queuedFor = 0
	switch {
	case t.deadline == t.clock.now:
		t.deadline = 0
		t.onExpire()
	case t.pending():
		t.set(t.deadline - t.clock.now)
	}
}

const (
	simWireGuardPort = 51820
	simGossipPort    = 7950
	// simNATTimeout is Linux's conntrack timeout for a UDP flow without replies.
	simNATTimeout = 30 * time.Second
)

// simPacket is an IP packet, on the underlay or inside a tunnel.
type simPacket struct {
	src, dst netip.AddrPort
	// wireGuard is the payload of a packet to a WireGuard port. Any other packet has no payload, and sets receive
	// instead, which is called on the destination node.
	wireGuard *wgMessage
	receive   func(*simNode, simPacket)
	// bypassesAgent marks a packet that the kernel or a pod receives, so that a slow agent does not delay it.
	bypassesAgent bool
	// session is the WireGuard session that last decrypted the packet.
	session *wgSession
}

type natKind int

const (
	noNAT natKind = iota
	portPreservingNAT
	symmetricNAT
)

// simSite is a network whose nodes reach each other directly, and its router.
type simSite struct {
	name     string
	nat      natKind
	public   netip.Addr
	mappings []natMapping
}

type natMapping struct {
	node           *simNode
	inside, remote netip.AddrPort
	port           uint16
	lastUsed       time.Duration
}

// masquerade returns the public source of a packet that leaves the site.
func (s *simSite) masquerade(from *simNode, p simPacket) netip.AddrPort {
	now := from.sim.now
	for i := range s.mappings {
		if m := &s.mappings[i]; m.inside == p.src && m.remote == p.dst && now-m.lastUsed < simNATTimeout {
			m.lastUsed = now
			return netip.AddrPortFrom(s.public, m.port)
		}
	}
	port := p.src.Port()
	for taken := s.nat == symmetricNAT; taken || s.findMapping(now, port, p.dst) != nil; taken = false {
		port = uint16(1024 + from.sim.random.IntN(30000))
	}
	s.mappings = append(s.mappings, natMapping{node: from, inside: p.src, remote: p.dst, port: port, lastUsed: now})
	return netip.AddrPortFrom(s.public, port)
}

func (s *simSite) findMapping(now time.Duration, port uint16, remote netip.AddrPort) *natMapping {
	for i := range s.mappings {
		if m := &s.mappings[i]; m.port == port && m.remote == remote && now-m.lastUsed < simNATTimeout {
			return m
		}
	}
	return nil
}

// linkFault drops a fraction of the underlay packets that it matches.
type linkFault struct {
	matches func(from, to *simNode) bool
	loss    float64
	// messageFilter, if set, limits the fault to the WireGuard messages for which it returns true.
	messageFilter   func(*wgMessage) bool
	sparesWireGuard bool
}

// output routes a packet as the node's kernel does: into a WireGuard device if a mesh route matches, otherwise onto the
// underlay.
func (n *simNode) output(p simPacket) {
	dst := p.dst.Addr()
	for _, r := range n.kernel.Routes {
		// As with the real routing rules, WireGuard's own packets and gossip within a site bypass the route tables for
		// node IPs.
		exempt := r.Table == overlay.LocalSiteTable || r.Table == overlay.RemoteSiteTable && p.wireGuard != nil
		if exempt || !r.CIDR.Contains(dst) {
			continue
		}
		if !p.src.Addr().IsValid() {
			p.src = netip.AddrPortFrom(r.Src, p.src.Port())
		}
		n.lanes[r.Lane].transmit(p)
		return
	}
	p.src = netip.AddrPortFrom(n.address, p.src.Port())
	n.sim.transmit(n, p)
}

// input delivers a packet, or forwards it if this node relays it.
func (n *simNode) input(p simPacket) {
	switch {
	case !n.powered:
	case overlay.IsRelayAddress(p.dst.Addr()) && !n.hasAddress(p.dst.Addr()):
		n.output(p)
	case p.bypassesAgent:
		p.receive(n, p)
	case p.wireGuard == nil:
		n.agentDelay.pass(&n.sim.simClock, func() { p.receive(n, p) })
	default:
		if lane := int(p.dst.Port()) - simWireGuardPort; lane >= 0 && lane < len(n.lanes) {
			n.lanes[lane].receive(p.src, p.wireGuard)
		}
	}
}

// transmit carries a packet over the underlay, through the NAT routers of both sites.
func (s *simulation) transmit(from *simNode, p simPacket) {
	to := s.resolveReceiver(from, &p)
	if to == nil {
		return
	}
	for _, f := range s.linkFaults {
		if f.sparesWireGuard && p.wireGuard != nil {
			continue
		}
		if (f.messageFilter == nil || p.wireGuard != nil && f.messageFilter(p.wireGuard)) && f.matches(from, to) && s.random.Float64() < f.loss {
			return
		}
	}
	latency := 300 * time.Microsecond
	if from.site != to.site {
		latency = s.latency
	}
	to.packetDelay.pass(&s.simClock, func() { s.after(latency, func() { to.input(p) }) })
}

// resolveReceiver applies NAT to a packet and returns the node that receives it, or nil if there is none.
func (s *simulation) resolveReceiver(from *simNode, p *simPacket) *simNode {
	var to *simNode
	for _, n := range s.nodes {
		if n.address == p.dst.Addr() && (n.site == from.site || n.site.nat == noNAT) {
			to = n
		}
	}
	if to != nil && to.site == from.site {
		return to
	}
	if from.site.nat != noNAT {
		p.src = from.site.masquerade(from, *p)
	}
	for _, n := range s.nodes {
		if to == nil && n.site != from.site && n.site.public == p.dst.Addr() {
			if m := n.site.findMapping(s.now, p.dst.Port(), p.src); m != nil {
				to = m.node
				p.dst = m.inside
				m.lastUsed = s.now
			}
		}
	}
	return to
}

// reachesAPI reports whether a node can use the API server, which runs on the first node's network.
func (s *simulation) reachesAPI(n *simNode) bool {
	for _, f := range s.linkFaults {
		if server := s.nodes[0]; n != server && f.loss > 0.8 && f.messageFilter == nil && (f.matches(n, server) || f.matches(server, n)) {
			return false
		}
	}
	return true
}
