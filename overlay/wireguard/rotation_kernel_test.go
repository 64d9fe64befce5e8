//go:build kernel

package wireguard_test

import (
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
	"github.com/kithnet/kith/overlay/wireguard"
)

const (
	rotationCount   = 20
	rotationTimeout = 4 * time.Minute
	// rekeyHoldTime, the wait between rotations, is much shorter than in a real agent. stepInterval is the minimum time
	// between two steps of a simulated agent.
	rekeyHoldTime = 4 * stepInterval
	stepInterval  = 50 * time.Millisecond
)

// packetRate returns the packets per second for each stream. Kernel WireGuard is tested in an emulated machine that
// cannot reliably carry 2,000, so there the test checks only behavior, not speed.
func packetRate(mode wireguard.Mode) float64 {
	if mode == wireguard.Kernel {
		return 500
	}
	return 2000
}

// maxInFlight returns how many packets of a stream may be in flight: as many as the device queue and the socket buffer
// can hold while their reader is stalled. Without this limit, a delayed sender would overflow those buffers as it
// catches up.
func maxInFlight(mode wireguard.Mode) uint64 {
	if mode == wireguard.Kernel {
		return 256
	}
	return 1500
}

// rotatingAgent performs an agent's key rotation and preshared key negotiation for one node. It sees other nodes' key
// advertisements and messages without delay.
type rotatingAgent struct {
	*testNode
	rotation    *rotation.Rotation
	negotiator  *preshared.Negotiator
	signingKey  ed25519.PrivateKey
	inbox       [][]byte
	rotationDue bool
	// now is a simulated clock that advances by stepInterval in each step. With the real clock, steps on a CPU-starved
	// machine could be more than rekeyHoldTime apart. The rotation would then restart its wait at every step and never
	// proceed.
	now time.Time
}

func newRotatingAgent(n *testNode) *rotatingAgent {
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		n.network.tb.Fatal(err)
	}
	sign := func(message []byte) claim.Signature { return claim.Signature(ed25519.Sign(private, message)) }
	return &rotatingAgent{
		testNode: n, rotation: rotation.New(rekeyHoldTime), signingKey: private, now: time.Now(),
		negotiator: preshared.New(preshared.Self{Name: n.object.Name, UID: n.object.Name, Sign: sign, Enabled: true}, nil),
	}
}

// step makes one rotation decision, and applies the resulting plan.
func (a *rotatingAgent) step(all []*rotatingAgent) {
	tb := a.network.tb
	tb.Helper()
	have, err := a.dev.Read(context.Background())
	if err != nil {
		tb.Fatalf("%s: read: %v", a.object.Name, err)
	}
	handshakes := map[claim.Key]time.Time{}
	peers, err := a.dev.Peers(context.Background())
	if err != nil {
		tb.Fatalf("%s: read peers: %v", a.object.Name, err)
	}
	for _, p := range peers {
		handshakes[p.Key] = p.LastHandshake
	}
	keys, generation := a.keys.Public()
	a.now = a.now.Add(stepInterval)
	in := rotation.Input{Now: a.now, Generation: generation, Due: a.rotationDue}
	secrets := map[string][claim.Lanes]overlay.PresharedKey{}
	for _, other := range all {
		if other == a {
			continue
		}
		p, secret := a.observePeer(other, keys, have, handshakes)
		in.Peers = append(in.Peers, p)
		secrets[other.object.Name] = secret
	}
	d := a.rotation.Decide(in)
	if d.Action == rotation.Rekey {
		a.rotationDue = false
		if err := a.keys.Rekey(); err != nil {
			tb.Fatal(err)
		}
	}
	a.updateClaim()
	_, a.claim.Generation = a.keys.Public()
	a.claim.SettledGeneration = d.SettledGeneration
	for name, lane := range d.Lanes {
		a.paths[name] = overlay.Path{Lane: lane, PresharedKeys: secrets[name]}
	}
	plan := overlay.Diff(have, a.computeMesh())
	if err := a.dev.Apply(context.Background(), plan); err != nil {
		tb.Errorf("%s: apply: %v", a.object.Name, err)
	}
}

// observePeer negotiates missing preshared keys with o, and returns o's rotation state and the preshared keys.
func (a *rotatingAgent) observePeer(o *rotatingAgent, keys [claim.Lanes]claim.Key, have overlay.Mesh, handshakes map[claim.Key]time.Time) (rotation.Peer, [claim.Lanes]overlay.PresharedKey) {
	p := rotation.Peer{Name: o.object.Name, Alive: true, Generation: o.claim.Generation, SettledGeneration: o.claim.SettledGeneration, Lane: -1}
	for _, r := range have.Routes {
		if r.CIDR == o.object.PodCIDRs[0] {
			p.Lane = r.Lane
		}
	}
	remote := preshared.Peer{
		Name: o.object.Name, UID: o.object.Name, SigningKey: claim.SigningKey(o.signingKey.Public().(ed25519.PublicKey)), LocalKeys: keys, RemoteKeys: o.claim.Keys,
	}
	if p.Lane >= 0 {
		remote.InUse[p.Lane] = !handshakes[o.claim.Keys[p.Lane]].IsZero()
	}
	a.negotiateKeys(o, remote)
	var secrets [claim.Lanes]overlay.PresharedKey
	for lane := range keys {
		secrets[lane] = a.negotiator.Key(remote, lane)
		p.PresharedKeyReady[lane] = a.negotiator.IsComplete(remote, lane)
		for _, peer := range have.Lanes[lane].Peers {
			same := peer.Key == o.claim.Keys[lane] && peer.PresharedKey == secrets[lane] && have.Lanes[lane].Key == keys[lane]
			if same && !a.negotiator.HasPendingRequest(remote, lane, time.Now()) {
				p.Handshake[lane] = handshakes[peer.Key]
			}
		}
	}
	return p, secrets
}

func (a *rotatingAgent) negotiateKeys(o *rotatingAgent, remote preshared.Peer) {
	a.negotiator.Retain([]preshared.Peer{remote})
	var left [][]byte
	for _, message := range a.inbox {
		if from, _ := preshared.Sender(message); from != o.object.Name {
			left = append(left, message)
		} else if reply, _ := a.negotiator.Handle(message, remote, time.Now()); reply != nil {
			o.inbox = append(o.inbox, reply)
		}
	}
	a.inbox = left
	_, own := a.keys.Public()
	for lane := range remote.RemoteKeys {
		aboutToRekey := own != o.claim.Generation && lane != int(min(own, o.claim.Generation)%claim.Lanes)
		if a.object.Name < o.object.Name && !aboutToRekey && !remote.InUse[lane] && !a.negotiator.IsComplete(remote, lane) {
			if message, err := a.negotiator.Request(remote, lane, time.Now()); err == nil && message != nil {
				o.inbox = append(o.inbox, message)
			}
		}
	}
}

// awaitGeneration steps all agents until each sends with the given key generation, and has a preshared key on that
// generation's WireGuard device.
func awaitGeneration(tb testing.TB, all []*rotatingAgent, generation uint32) {
	tb.Helper()
	for end := time.Now().Add(rotationTimeout); time.Now().Before(end); time.Sleep(stepInterval) {
		done := true
		for _, t := range all {
			t.step(all)
			done = done && t.claim.SettledGeneration >= generation
			for _, path := range t.paths {
				done = done && !path.PresharedKeys[generation%claim.Lanes].IsZero()
			}
		}
		if done {
			return
		}
	}
	for _, t := range all {
		tb.Logf("%s: generation %d, settled %d, %v", t.object.Name, t.claim.Generation, t.claim.SettledGeneration, t.paths)
	}
	tb.Fatalf("nodes did not settle in generation %d", generation)
}

// udpStream sends numbered UDP packets to a pod, and counts those that arrive.
type udpStream struct {
	sent, received atomic.Uint64
	quit, done     chan struct{}
	err            error // the error that stopped the sender; read it after stop
}

func newUDPStream(from *netnsThread, to *testNode) *udpStream {
	tb := to.network.tb
	tb.Helper()
	s := &udpStream{quit: make(chan struct{}), done: make(chan struct{})}
	var in, out *net.UDPConn
	var err error
	to.do(func() {
		in, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(podAddr(to.object.PodCIDRs[0]), 0)))
	})
	if err == nil {
		// Use a large buffer, so that the receiver loses nothing on a busy machine.
		err = in.SetReadBuffer(16 << 20)
		raw, _ := in.SyscallConn()
		raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20) })
	}
	if err == nil {
		from.do(func() { out, err = net.DialUDP("udp", nil, in.LocalAddr().(*net.UDPAddr)) })
	}
	if err != nil {
		tb.Fatalf("open stream: %v", err)
	}
	go func() {
		buf := make([]byte, 256)
		for {
			if _, err := in.Read(buf); err != nil {
				return
			}
			s.received.Add(1)
		}
	}()
	go s.send(out, to.network.mode)
	tb.Cleanup(func() { in.Close(); out.Close() })
	return s
}

// inFlight returns the number of packets that have been sent but not received.
func (s *udpStream) inFlight() uint64 {
	received := s.received.Load() // load received before sent, so that the difference cannot be negative
	return s.sent.Load() - received
}

// send sends at packetRate until the stream is stopped. After a delay it catches up in small bursts, without exceeding
// maxInFlight.
func (s *udpStream) send(out *net.UDPConn, mode wireguard.Mode) {
	defer close(s.done)
	packet := make([]byte, 128)
	start := time.Now()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-s.quit:
			return
		case <-tick.C:
		}
		behind := uint64(time.Since(start).Seconds()*packetRate(mode)) - s.sent.Load()
		for range min(behind, 32, maxInFlight(mode)-s.inFlight()) {
			binary.BigEndian.PutUint64(packet, s.sent.Add(1))
			if _, s.err = out.Write(packet); s.err != nil {
				return
			}
		}
	}
}

// stop stops sending, waits for the packets in flight, and returns the totals.
func (s *udpStream) stop() (sent, lost uint64) {
	close(s.quit)
	<-s.done
	for end := time.Now().Add(10 * time.Second); s.received.Load() < s.sent.Load() && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	return s.sent.Load(), s.sent.Load() - s.received.Load()
}

// TestKeyRotationBetweenDevicesLosesNoPackets runs a steady stream in each direction during 20 rotations, each with new
// preshared keys, and checks that no packet is lost or sent unencrypted.
func TestKeyRotationBetweenDevicesLosesNoPackets(t *testing.T) {
	l := newTestNetwork(t, 1500)
	var all []*rotatingAgent
	for range 2 {
		n := l.addNode(overlay.IPv4)
		n.awaitDevices()
		all = append(all, newRotatingAgent(n))
	}
	cleartext := l.countCleartextPackets()
	awaitGeneration(t, all, claim.FirstGeneration)
	var streams []*udpStream
	for i, a := range all {
		// The node forwards a pod's packet without interruption. A sender in the node's own namespace can be preempted
		// after its route lookup, and loses the packet if the route or the peer is replaced meanwhile.
		pod := a.addPod()
		for j, b := range all {
			if i != j {
				streams = append(streams, newUDPStream(pod, b.testNode))
			}
		}
	}
	start := time.Now()
	for g := uint32(claim.FirstGeneration + 1); g <= claim.FirstGeneration+rotationCount; g++ {
		before := all[0].publicKeys()
		all[int(g)%len(all)].rotationDue = true
		awaitGeneration(t, all, g)
		if after := all[0].publicKeys(); after[g%claim.Lanes] == before[g%claim.Lanes] {
			t.Fatalf("generation %d has the old key", g)
		}
	}
	var sent, lost uint64
	for _, s := range streams {
		n, gone := s.stop()
		if s.err != nil {
			t.Errorf("a stream stopped at packet %d: %v", n, s.err)
		}
		sent, lost = sent+n, lost+gone
	}
	t.Logf("%s: %d rotations in %s: %d packets, %d lost, %d unencrypted", l.mode, rotationCount, time.Since(start).Round(time.Millisecond), sent, lost, cleartext.Load())
	if lost > 0 || cleartext.Load() > 0 || sent == 0 {
		t.Errorf("%d packets: %d lost, %d unencrypted", sent, lost, cleartext.Load())
	}
	for end := time.Now().Add(testTimeout); cleartext.Load() == 0; {
		if time.Now().After(end) {
			t.Fatal("the capture misses a deliberately unencrypted packet")
		}
		all[0].canDeliver(all[1].testNode, all[1].object.InternalIPs[0], podAddr(all[0].object.PodCIDRs[0]), time.Second)
	}
}

// countCleartextPackets returns a live counter of the underlay packets whose source or destination is a pod IP.
func (tn *testNetwork) countCleartextPackets() *atomic.Uint64 {
	tn.tb.Helper()
	const ethernet, network = 14, 0x0af4 // the first two bytes of 10.244.0.0/16
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: ethernet - 2, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.ETH_P_IP, SkipTrue: 5},
		bpf.LoadAbsolute{Off: ethernet + 12, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: network, SkipTrue: 2},
		bpf.LoadAbsolute{Off: ethernet + 16, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: network, SkipTrue: 1},
		bpf.RetConstant{Val: 64},
		bpf.RetConstant{Val: 0},
	})
	if err != nil {
		tn.tb.Fatal(err)
	}
	program := make([]unix.SockFilter, len(filter))
	for i, f := range filter {
		program[i] = unix.SockFilter{Code: f.Op, Jt: f.Jt, Jf: f.Jf, K: f.K}
	}
	var fd int
	tn.bridge.do(func() {
		// With protocol 0, the socket receives nothing until it is bound, by which time the filter is attached.
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	})
	if err == nil {
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL)})
	}
	if err != nil {
		tn.tb.Fatalf("listen on the underlay: %v", err)
	}
	var count atomic.Uint64
	go func() {
		buf := make([]byte, 64)
		for {
			if _, err := unix.Read(fd, buf); err != nil {
				return
			}
			count.Add(1)
		}
	}()
	tn.tb.Cleanup(func() { unix.Shutdown(fd, unix.SHUT_RDWR); unix.Close(fd) })
	return &count
}

func htons(n uint16) uint16 { return n<<8 | n>>8 }
