package engine

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// natPair simulates two nodes behind NAT, including WireGuard's roaming. At every tick, both send a packet on their
// route's lane.
type natPair struct {
	now       time.Time
	ends      [2]natEnd
	punchable bool
	reaches   [2][2]bool // indexed by node, then hub
	lost      int
}

type natEnd struct {
	state   pairState
	lanes   [claim.Lanes]laneInput
	opened  [claim.Lanes]time.Time // when the node last sent directly, which opens its NAT mapping
	sending int
	skew    time.Duration
	echoed  time.Time
}

func relayTo(hub, end int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{248, byte(hub << 4), 0, byte(end)}), 51820)
}

func publicOf(end, lane int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(end)}), uint16(51820+lane))
}

func newNATPair(seed uint64) *natPair {
	random := rand.New(rand.NewPCG(seed, 0))
	p := &natPair{now: time.Unix(1e9+random.Int64N(1000), 0), reaches: [2][2]bool{{true, true}, {true, true}}}
	p.ends[1].skew = time.Duration(random.Int64N(int64(6*time.Second))) - 3*time.Second
	return p
}

func (p *natPair) send(from, lane int) bool {
	sender, receiver := &p.ends[from], &p.ends[1-from]
	back := publicOf(from, lane)
	if to := sender.lanes[lane].endpoint; overlay.IsRelayAddress(to.Addr()) {
		hub := int(to.Addr().As4()[1] >> 4)
		if back = laneOfEndpoint(relayTo(hub, from), lane); !p.reaches[0][hub] || !p.reaches[1][hub] {
			return false
		}
	} else if sender.opened[lane] = p.now; !p.punchable || p.now.Sub(receiver.opened[lane]) > 30*time.Second {
		return false
	}
	receiver.lanes[lane] = laneInput{endpoint: back, received: receiver.lanes[lane].received + 1, handshake: true}
	sender.lanes[lane].handshake = true
	return true
}

func (p *natPair) run(d time.Duration) {
	for until := p.now.Add(d); p.now.Before(until); p.now = p.now.Add(soon) {
		for i := range p.ends {
			e := &p.ends[i]
			in := pairInput{
				now: p.now.Add(e.skew), lanes: e.lanes, sending: e.sending, silent: p.now.Sub(e.echoed) > 8*time.Second,
				relays:     []relay{{relayTo(0, 1-i), p.reaches[i][0]}, {relayTo(1, 1-i), p.reaches[i][1]}},
				candidates: [claim.Lanes]netip.AddrPort{publicOf(1-i, 0), publicOf(1-i, 1)},
			}
			var out pairPath
			e.state, out = selectPath(e.state, in)
			if e.sending = 0; out.avoid[0] {
				e.sending = 1
			}
			for lane, greet := range out.greet {
				if greet {
					e.lanes[lane].endpoint = out.endpoints[lane]
				}
				if greet || i == 0 && p.now.Unix()%10 == 0 {
					p.send(i, lane)
				}
			}
			if p.send(i, e.sending) && p.send(1-i, p.ends[1-i].sending) {
				e.echoed = p.now
			} else {
				p.lost++
			}
		}
	}
}

func (p *natPair) directLanes() (n int) {
	for _, e := range p.ends {
		for _, l := range e.lanes {
			if direct(l.endpoint) {
				n++
			}
		}
	}
	return n
}

// verifyRecovery runs the simulation, and fails the test if a packet is lost after the first 30 seconds.
func (p *natPair) recovers(t *testing.T, after string) {
	t.Helper()
	p.run(30 * time.Second)
	p.lost = 0
	if p.run(3 * punchPeriod); p.lost > 0 {
		t.Fatalf("%d packets were lost later than 30 s after %s: %+v", p.lost, after, p.ends)
	}
}

func TestHolePunchingLosesNoPacket(t *testing.T) {
	for seed := range uint64(100) {
		p := newNATPair(seed)
		p.recovers(t, "the start") // hole punching fails at first, as with symmetric NATs
		p.run(rarePunches * punchPeriod)
		if p.punchable = true; p.ends[0].state.attempts > eagerPunches+2 {
			t.Fatalf("seed %d: %d attempts, want them to become rare", seed, p.ends[0].state.attempts)
		}
		if p.run(2 * rarePunches * punchPeriod); p.directLanes() != 4 || p.lost > 0 {
			t.Fatalf("seed %d: %d of 4 lanes are direct, and %d packets were lost", seed, p.directLanes(), p.lost)
		}
		p.punchable = false
		p.recovers(t, "the direct path broke")
	}
}

func TestAnotherHubTakesOver(t *testing.T) {
	for name, reaches := range map[string][2][2]bool{
		"the first hub died":                {{false, true}, {false, true}},
		"one site lost its path to the hub": {{true, true}, {false, true}},
	} {
		for seed := range uint64(100) {
			p := newNATPair(seed)
			p.recovers(t, "the start")
			p.reaches = reaches
			p.recovers(t, name)
		}
	}
}

func TestWorkingEndpointIsKept(t *testing.T) {
	working := [claim.Lanes]laneInput{{publicOf(9, 0), 1, true}, {publicOf(9, 1), 1, true}}
	for name, in := range map[string]pairInput{
		"no hub":           {},
		"a hub's endpoint": {public: publicOf(1, 0)},
		"a relay":          {relays: []relay{{relayTo(0, 1), true}}},
	} {
		// Only the peer's agent is down: probes fail, but its kernel still sends packets.
		var s pairState
		for second := range int64(120) {
			in.now, in.lanes, in.silent = time.Unix(1e9+second, 0), working, true
			in.lanes[0].received += second / 15
			var out pairPath
			if s, out = selectPath(s, in); out.endpoints[0] != working[0].endpoint || out.greet != [claim.Lanes]bool{} {
				t.Fatalf("%s: after %d s the path is %+v", name, second, out)
			}
		}
	}
}
