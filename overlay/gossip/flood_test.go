package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
)

// encryptPacket encrypts a message as memberlist does. A flood can send the same result repeatedly, because a duplicate
// costs the receiver as much work as a new packet.
func encryptPacket(t *testing.T, key, message []byte) []byte {
	t.Helper()
	block, err := aes.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		t.Fatal(err)
	}
	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce)
	return aead.Seal(append([]byte{1}, nonce...), nonce, message, nil)
}

// sendFlood sends count packets at about 20,000 per second.
func sendFlood(t *testing.T, from, to netip.AddrPort, packet func() []byte, count int) {
	t.Helper()
	var local *net.UDPAddr
	if from.IsValid() {
		local = net.UDPAddrFromAddrPort(from)
	}
	conn, err := net.DialUDP("udp", local, net.UDPAddrFromAddrPort(to))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for i := range count {
		if _, err := conn.Write(packet()); err != nil {
			t.Fatal(err)
		}
		if i%100 == 0 {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// encodeAliveMessage returns a memberlist alive message: the type byte and a MessagePack map.
func encodeAliveMessage(name string, address netip.Addr, port uint16, record []byte) []byte {
	b := []byte{4, 0x86}
	text := func(s string) { b = append(append(b, 0xda, byte(len(s)>>8), byte(len(s))), s...) }
	text("Incarnation")
	b = append(b, 0xce, 0, 0, 0, 9)
	text("Node")
	text(name)
	text("Addr")
	text(string(address.AsSlice()))
	text("Port")
	b = binary.BigEndian.AppendUint16(append(b, 0xcd), port)
	text("Meta")
	text(string(record))
	text("Vsn")
	text(string([]byte{1, 5, 2, 0, 0, 0}))
	return b
}

// droppedCount returns how many packets and streams from one IP were dropped for any of the given causes. The zero IP
// selects the drops from unknown senders and the drops that have no sender.
func (m *testMember) droppedCount(from netip.Addr, causes ...DropCause) (n uint64) {
	for _, u := range m.DropCounts() {
		for _, cause := range causes {
			if u.From == from && u.Cause == cause {
				n += u.Count
			}
		}
	}
	return n
}

// TestPacketFloodIsCountedAndDoesNotAffectOtherMembers checks that every packet of a member's flood is counted, that
// few reach signature verification, and that other members are not rate-limited.
func TestPacketFloodIsCountedAndDoesNotAffectOtherMembers(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 40)
	a := c.start("a", 1)
	c.start("b", 2)
	c.awaitAllMemberLists("ab")
	attacker := netip.AddrPortFrom(netip.MustParseAddr(c.addr(3)), testPort)
	a.SetSeeds(map[string][]netip.AddrPort{"b": {c.members["b"].Gossip.Addr()}, "c": {attacker}})
	tampered := newTestSigner("c").signedRecord(9, c.addr(3))
	tampered[len(tampered)-1] ^= 1
	packet := encryptPacket(t, testKey('s'), encodeAliveMessage("c", attacker.Addr(), testPort, tampered))
	sent := uint64(30_000)
	sendFlood(t, attacker, a.Gossip.Addr(), func() []byte { return packet }, int(sent))
	counted := func() uint64 {
		return a.rejectedCount("c", claim.BadSignature) + a.rejectedCount("c", claim.RateLimited) +
			a.droppedCount(attacker.Addr(), PacketRate) + a.droppedCount(netip.Addr{}, SocketFull, QueueFull)
	}
	kithtest.Eventually(t, "all that was sent is counted", func() bool {
		if counted() < sent { // the kernel reports its drop count only with the next packet
			sendFlood(t, attacker, a.Gossip.Addr(), func() []byte { return packet }, 1)
			sent++
		}
		return counted() >= sent
	})
	// Drops from a full socket or queue have no sender, so they may include the other member's packets.
	if got := counted(); got > sent+a.droppedCount(netip.Addr{}, SocketFull, QueueFull) {
		t.Errorf("%d sent, %d counted: %v, %v", sent, got, a.store.Rejected(), a.DropCounts())
	}
	if read := a.rejectedCount("c", claim.BadSignature); read > sent/10 {
		t.Errorf("%d of %d were verified", read, sent)
	}
	if unread := a.droppedCount(attacker.Addr(), PacketRate); unread < sent/2 {
		t.Errorf("only %d of %d were dropped unread", unread, sent)
	}
	if from := netip.MustParseAddr(c.addr(2)); a.droppedCount(from, PacketRate) > 0 {
		t.Errorf("another member was rate-limited: %v", a.DropCounts())
	}
	c.awaitAllMemberLists("ab")
	t.Logf("%d sent; refused %v; dropped %v", sent, a.store.Rejected(), a.DropCounts())
}

// TestMalformedMessagesNeverReachMemberlist checks that the transport drops messages that would crash memberlist or
// cost it unbounded time or memory, even if they are encrypted with the cluster's key.
func TestMalformedMessagesNeverReachMemberlist(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 41)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	// Forge memberlist's encryption version 0, which takes the last plaintext byte as the padding length. Here that
	// length is too large.
	padded := encryptPacket(t, testKey('s'), bytes.Repeat([]byte{0xff}, 20))
	padded[0] = 0
	for _, packet := range [][]byte{padded, nil, make([]byte, maxPacketBytes+1), []byte("hello")} {
		sendFlood(t, netip.AddrPort{}, a.Gossip.Addr(), func() []byte { return packet }, 10)
	}
	unreadable := [][]byte{
		{}, {9, 1}, {compoundMsg}, {compoundMsg, 2, 0, 1}, {compoundMsg, 1, 0, 1, compoundMsg}, {compoundMsg, 1, 0, 0},
		{pushPullMsg}, {hasCrcMsg, 0, 0, 0, 0, compoundMsg},
	}
	for _, text := range unreadable {
		packet := encryptPacket(t, testKey('s'), text)
		sendFlood(t, netip.AddrPort{}, a.Gossip.Addr(), func() []byte { return packet }, 10)
	}
	kithtest.Eventually(t, "packets are counted", func() bool {
		// A packet with an empty plaintext is too short to be valid, so it counts as undecryptable.
		return a.UndecryptableCount() >= 30 && a.droppedCount(netip.Addr{}, PacketSize) >= 20 && a.droppedCount(netip.Addr{}, Unreadable) >= 70
	})
	undecryptable, refused := a.UndecryptableCount(), a.droppedCount(netip.Addr{}, Unreadable)
	many := []byte("\x86\x83\xa5Nodes\xce\x00\x10\x00\x00\xacUserStateLen\x00\xa4Join\xc2")
	many[0] = pushPullMsg
	for _, data := range [][]byte{
		encryptStream(t, nil), {encryptMsg, 0xff, 0xff, 0xff, 0xff, 1}, {244, 1, 'x', 0, 0}, []byte("GET / HTTP/1.1\r\n\r\n"),
		encryptStream(t, many), encryptStream(t, []byte{9, 1}), encryptStream(t, []byte{pushPullMsg}),
	} {
		conn := dialMember(t, a)
		conn.Write(data)
		conn.Read(make([]byte, 1)) // wait until the member closes the connection
	}
	kithtest.Eventually(t, "streams are counted", func() bool {
		return a.UndecryptableCount() >= undecryptable+4 && a.droppedCount(netip.Addr{}, Unreadable) >= refused+3
	})
	b.SetRecord(t.Context(), newTestSigner("b").signedRecord(7, b.addr))
	kithtest.Eventually(t, "gossip goes on", func() bool { return a.storedClaimEpoch("b") == 7 })
}

// TestOversizedRecordsAreDropped checks that very long member names and records (node metadata) are dropped and
// counted, and do not flood the log. That includes records about the receiver itself.
func TestOversizedRecordsAreDropped(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 48)
	config := c.config("a", 1)
	var log byteCountingWriter
	config.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	a := c.startWith(config)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	long := strings.Repeat("x", 1<<20)
	forged := uint64(0)
	for _, who := range []struct{ name, record string }{{"a", long}, {"nobody", long}, {long, "record"}} {
		for range 3 {
			forged++
			conn := dialMember(t, a)
			conn.Write(encryptStream(t, encodePushPull(who.name, who.record)))
			io.Copy(io.Discard, conn)
		}
	}
	packet := encryptPacket(t, testKey('s'), append([]byte{userMsg}, "message"...))
	sendFlood(t, netip.AddrPort{}, a.Gossip.Addr(), func() []byte { return packet }, 1)
	if got := <-a.Received(); string(got) != "message" {
		t.Errorf("received %q", got)
	}
	a.messages.receive([]byte(long))
	forged++
	kithtest.Eventually(t, "all are counted", func() bool { return a.droppedCount(netip.Addr{}, MessageSize) == forged })
	if len(a.Received()) > 0 {
		t.Error("an oversized message was queued")
	}
	if n := log.bytes.Load(); n > 100<<10 {
		t.Errorf("got %d bytes of log, want at most 100 KiB", n)
	}
	b.SetRecord(t.Context(), newTestSigner("b").signedRecord(7, b.addr))
	kithtest.Eventually(t, "gossip goes on", func() bool { return a.storedClaimEpoch("b") == 7 })
}

type byteCountingWriter struct{ bytes atomic.Int64 }

func (w *byteCountingWriter) Write(b []byte) (int, error) {
	w.bytes.Add(int64(len(b)))
	return len(b), nil
}

// encodePushPull returns a memberlist push/pull message with the state of one member.
func encodePushPull(name, record string) []byte {
	b := append([]byte{pushPullMsg}, "\x83\xa5Nodes\x01\xacUserStateLen\x00\xa4Join\xc2\x87"...)
	text := func(s string) { b = append(binary.BigEndian.AppendUint32(append(b, 0xdb), uint32(len(s))), s...) }
	text("Name")
	text(name)
	text("Addr")
	text(string([]byte{127, 0, 0, 1}))
	text("Port")
	b = binary.BigEndian.AppendUint16(append(b, 0xcd), testPort)
	text("Meta")
	text(record)
	text("Incarnation")
	b = append(b, 9)
	text("State")
	b = append(b, 0)
	text("Vsn")
	text(string([]byte{1, 5, 2, 0, 0, 0}))
	return b
}

// TestSendReachesDeadMember checks that a message is sent to a member's seed or last known address even if gossip does
// not report it alive.
func TestSendReachesDeadMember(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 49)
	var both []*Gossip
	for i, name := range []string{"a", "b"} {
		g, err := Start(c.config(name, i+1))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { g.memberlist.Shutdown() })
		both = append(both, g)
	}
	a, b := both[0], both[1]
	for i, known := range []func(){
		func() { a.SetSeeds(map[string][]netip.AddrPort{"b": {b.Addr()}}) },
		func() {
			a.SetSeeds(nil)
			a.memberTable.updateMember(b.memberlist.LocalNode(), memberEntry{alive: false})
		},
	} {
		known()
		a.send(outgoingMessage{to: "b", message: "message"})
		kithtest.Eventually(t, "it arrives", func() bool { return len(b.Received()) == i+1 })
	}
}

// encryptStream encrypts a message as memberlist does on a TCP stream.
func encryptStream(t *testing.T, message []byte) []byte {
	t.Helper()
	head := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(len(message)+encryptionOverhead))
	block, err := aes.NewCipher(testKey('s'))
	if err != nil {
		t.Fatal(err)
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		t.Fatal(err)
	}
	nonce := make([]byte, aead.NonceSize())
	return aead.Seal(append(append(bytes.Clone(head), 1), nonce...), nonce, message, head)
}

func dialMember(t *testing.T, to *testMember) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", to.Gossip.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testTimeout))
	return conn
}

// TestUnknownHostStreamsAreBounded checks that TCP streams from unknown hosts are limited in number, duration and size,
// and do not prevent real members from joining.
func TestUnknownHostStreamsAreBounded(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 42)
	a := c.start("a", 1)
	a.SetSeeds(singleSeed("b", netip.AddrPortFrom(netip.MustParseAddr(c.addr(2)), testPort)))
	const connectionAttempts = 200
	var open []net.Conn
	for range connectionAttempts {
		// an error means that the connection was reset immediately
		if conn, err := net.Dial("tcp", a.Gossip.Addr().String()); err == nil {
			t.Cleanup(func() { conn.Close() })
			conn.SetDeadline(time.Now().Add(testTimeout))
			open = append(open, conn)
		}
	}
	kithtest.Eventually(t, "the excess streams are rejected", func() bool {
		return a.droppedCount(netip.Addr{}, StreamRate) >= connectionAttempts-uint64(a.limiter.unknownHosts.maxOpenStreams)
	})
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	for _, conn := range open {
		conn.Read(make([]byte, 1)) // wait until the member closes the connection
	}
	kithtest.Eventually(t, "all streams are closed", func() bool { return a.unknownHostStreamUsage() == 0 })

	// A stream that announces the maximum length is closed when it exceeds its byte quota. Retry, because on a busy
	// machine the stream may time out before it reaches the quota.
	length := binary.BigEndian.AppendUint32([]byte{encryptMsg}, maxStreamBytes)
	chunk := make([]byte, 64<<10)
	kithtest.Eventually(t, "the oversized stream is counted", func() bool {
		greedy := dialMember(t, a)
		greedy.Write(append(bytes.Clone(length), encryptionVersion))
		for err := error(nil); err == nil; {
			_, err = greedy.Write(chunk)
		}
		return a.droppedCount(netip.Addr{}, StreamSize) > 0
	})
	kithtest.Eventually(t, "the oversized stream is closed", func() bool { return a.unknownHostStreamUsage() == 0 })
	b.SetRecord(t.Context(), newTestSigner("b").signedRecord(3, b.addr))
	kithtest.Eventually(t, "gossip goes on", func() bool { return a.storedClaimEpoch("b") == 3 })
}

func (m *testMember) unknownHostStreamUsage() int {
	m.limiter.mu.Lock()
	defer m.limiter.mu.Unlock()
	return m.limiter.unknownHosts.openStreams + m.limiter.unknownHosts.bufferedBytes
}

// TestSocketDropsAreCounted checks that packets that the kernel drops from a full receive buffer are counted.
func TestSocketDropsAreCounted(t *testing.T) {
	t.Parallel()
	g := newLimiter(func(netip.Addr) bool { return true }, slog.New(slog.DiscardHandler))
	bind := netip.MustParseAddrPort(fmt.Sprintf("127.45.0.1:%d", testPort))
	tr, err := newTransport(bind, g, func() [][]byte { return [][]byte{testKey('s')} }, func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Shutdown()
	tr.startReaders()
	packet := encryptPacket(t, testKey('s'), append([]byte{pingMsg}, make([]byte, 1300)...))
	sent, taken := 0, 0
	send := func(count int) {
		sendFlood(t, netip.AddrPort{}, bind, func() []byte { return packet }, count)
		sent += count
	}
	send(20_000)
	counts := func() map[DropCause]int {
		all := map[DropCause]int{}
		for _, u := range g.dropCounts() {
			all[u.Cause] += int(u.Count)
		}
		return all
	}
	kithtest.Eventually(t, "all that was sent is counted", func() bool {
		for more := true; more; {
			select {
			case <-tr.PacketCh():
				taken++
			case <-time.After(100 * time.Millisecond):
				more = false
			}
		}
		send(1) // the kernel reports its drop count only with the next packet
		counted := counts()
		return counted[SocketFull] > 0 && taken+counted[SocketFull]+counted[PacketRate] >= sent-1
	})
	if counted := counts(); taken+counted[SocketFull]+counted[PacketRate] > sent {
		t.Errorf("%d sent, %d taken, dropped %v", sent, taken, counted)
	}
}
