package engine

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// natPair simulates two nodes behind NAT, including WireGuard's roaming. At every tick, each node sends a packet on the
// lane (WireGuard device) that its route uses.
type natPair struct {
	now         time.Time
	nodes       [2]natNode
	punchable   bool
	reachesHub  [2][2]bool // indexed by node, then hub
	lostPackets int
}

type natNode struct {
	state          sitePathState
	lanes          [claim.Lanes]laneInput
	lastDirectSend [claim.Lanes]time.Time // when the node last sent directly, which opens its NAT mapping
	sendingLane    int
	clockSkew      time.Duration
	lastProbeReply time.Time
}

func relayEndpoint(hub, node int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{248, byte(hub << 4), 0, byte(node)}), 51820)
}

func publicEndpoint(node, lane int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(node)}), uint16(51820+lane))
}

func newNATPair(seed uint64) *natPair {
	random := rand.New(rand.NewPCG(seed, 0))
	p := &natPair{now: time.Unix(1e9+random.Int64N(1000), 0), reachesHub: [2][2]bool{{true, true}, {true, true}}}
	p.nodes[1].clockSkew = time.Duration(random.Int64N(int64(6*time.Second))) - 3*time.Second
	return p
}

func (p *natPair) send(from, lane int) bool {
	sender, receiver := &p.nodes[from], &p.nodes[1-from]
	back := publicEndpoint(from, lane)
	if to := sender.lanes[lane].endpoint; overlay.IsRelayAddress(to.Addr()) {
		hub := int(to.Addr().As4()[1] >> 4)
		if back = endpointForLane(relayEndpoint(hub, from), lane); !p.reachesHub[0][hub] || !p.reachesHub[1][hub] {
			return false
		}
	} else if sender.lastDirectSend[lane] = p.now; !p.punchable || p.now.Sub(receiver.lastDirectSend[lane]) > 30*time.Second {
		return false
	}
	receiver.lanes[lane] = laneInput{endpoint: back, receivedBytes: receiver.lanes[lane].receivedBytes + 1, hasSession: true}
	sender.lanes[lane].hasSession = true
	return true
}

func (p *natPair) run(d time.Duration) {
	for until := p.now.Add(d); p.now.Before(until); p.now = p.now.Add(activeStepInterval) {
		for i := range p.nodes {
			e := &p.nodes[i]
			in := sitePathInput{
				now: p.now.Add(e.clockSkew), lanes: e.lanes, sendingLane: e.sendingLane, unresponsive: p.now.Sub(e.lastProbeReply) > 8*time.Second,
				relays:        []relay{{relayEndpoint(0, 1-i), p.reachesHub[i][0]}, {relayEndpoint(1, 1-i), p.reachesHub[i][1]}},
				natCandidates: [claim.Lanes]netip.AddrPort{publicEndpoint(1-i, 0), publicEndpoint(1-i, 1)},
			}
			var out sitePathDecision
			e.state, out = selectPath(e.state, in)
			if e.sendingLane = 0; out.avoidLane[0] {
				e.sendingLane = 1
			}
			for lane, sendsKeepalive := range out.sendKeepalive {
				if sendsKeepalive {
					e.lanes[lane].endpoint = out.endpoints[lane]
				}
				if sendsKeepalive || i == 0 && p.now.Unix()%10 == 0 {
					p.send(i, lane)
				}
			}
			if p.send(i, e.sendingLane) && p.send(1-i, p.nodes[1-i].sendingLane) {
				e.lastProbeReply = p.now
			} else {
				p.lostPackets++
			}
		}
	}
}

func (p *natPair) countDirectLanes() (n int) {
	for _, e := range p.nodes {
		for _, l := range e.lanes {
			if isDirectEndpoint(l.endpoint) {
				n++
			}
		}
	}
	return n
}

// verifyRecovery runs the simulation, and fails the test if a packet is lost after the first 30 seconds.
func (p *natPair) verifyRecovery(t *testing.T, after string) {
	t.Helper()
	p.run(30 * time.Second)
	p.lostPackets = 0
	if p.run(3 * punchPeriod); p.lostPackets > 0 {
		t.Fatalf("%d packets were lost later than 30 s after %s: %+v", p.lostPackets, after, p.nodes)
	}
}

func TestHolePunchingLosesNoPacket(t *testing.T) {
	for seed := range testscale.Seeds(t, 100) {
		p := newNATPair(seed)
		p.verifyRecovery(t, "the start") // hole punching fails at first, as with symmetric NATs
		p.run(punchBackoffPeriods * punchPeriod)
		if p.punchable = true; p.nodes[0].state.failedPunches > eagerPunchAttempts+2 {
			t.Fatalf("seed %d: %d attempts, want them to become rare", seed, p.nodes[0].state.failedPunches)
		}
		if p.run(2 * punchBackoffPeriods * punchPeriod); p.countDirectLanes() != 4 || p.lostPackets > 0 {
			t.Fatalf("seed %d: %d of 4 lanes are direct, and %d packets were lost", seed, p.countDirectLanes(), p.lostPackets)
		}
		p.punchable = false
		p.verifyRecovery(t, "the direct path broke")
	}
}

func TestRelayFailsOverToSecondHub(t *testing.T) {
	for name, reaches := range map[string][2][2]bool{
		"the first hub died":                {{false, true}, {false, true}},
		"one site lost its path to the hub": {{true, true}, {false, true}},
	} {
		for seed := range testscale.Seeds(t, 100) {
			p := newNATPair(seed)
			p.verifyRecovery(t, "the start")
			p.reachesHub = reaches
			p.verifyRecovery(t, name)
		}
	}
}

func TestWorkingEndpointIsKeptWhilePeerAgentIsDown(t *testing.T) {
	working := [claim.Lanes]laneInput{{publicEndpoint(9, 0), 1, true}, {publicEndpoint(9, 1), 1, true}}
	for name, in := range map[string]sitePathInput{
		"no hub":           {},
		"a hub's endpoint": {hubEndpoint: publicEndpoint(1, 0)},
		"a relay":          {relays: []relay{{relayEndpoint(0, 1), true}}},
	} {
		// Only the peer's agent is down: probes fail, but its kernel still sends packets.
		var s sitePathState
		for second := range int64(120) {
			in.now = time.Unix(1e9+second, 0)
			in.lanes = working
			in.unresponsive = true
			in.lanes[0].receivedBytes += second / 15
			var out sitePathDecision
			if s, out = selectPath(s, in); out.endpoints[0] != working[0].endpoint || out.sendKeepalive != [claim.Lanes]bool{} {
				t.Fatalf("%s: after %d s the path is %+v", name, second, out)
			}
		}
	}
}
