//go:build e2e

package faults

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	payloadMarker = "kith-fault-marker "
	// clientPort is the source port of all UDP flows. It is fixed, so that each UDP flow keeps one conntrack entry
	// through all faults. The TCP flows test new connections.
	clientPort = 20000

	probeInterval = 500 * time.Millisecond
	// localDeniedInterval is the probe interval of denied flows within one node or from outside. Those probes are
	// unencrypted and cheap, so they are sent often enough to catch short gaps in enforcement.
	localDeniedInterval = 50 * time.Millisecond
	tcpTimeout          = 2 * time.Second
	// minOutage is the shortest time without a reply that is recorded as an outage.
	minOutage = 3 * time.Second
)

type (
	endpointRole string
	verdict      string
	protocol     string
)

const (
	roleTrusted, roleUntrusted, roleIdle, roleHost endpointRole = "trusted", "untrusted", "idle", "host"
	allowed, denied                                verdict      = "allowed", "denied"
	udp, tcp                                       protocol     = "udp", "tcp"
)

// endpoint is the source or destination of flows: a node's host network, or the pod that currently has a given role on
// that node.
type endpoint struct {
	node *node
	role endpointRole
	pod  pod // needs no lock: only an action that holds resourcePods for the node changes it

	sockets *endpointSockets // guarded by trafficGenerator.mu; nil while the node or pod is down
	lastIP  netip.Addr
}

func (e *endpoint) String() string {
	if e.node.kind == externalHost {
		return "the external host"
	}
	return fmt.Sprintf("%s on n%d", e.role, e.node.index+1)
}

// endpointSockets are an endpoint's client and server sockets in one network namespace.
type endpointSockets struct {
	netnsPath string
	ip        netip.Addr
	openedAt  time.Time
	client    *net.UDPConn
	closers   []io.Closer
}

func (s *endpointSockets) close() {
	for _, socket := range s.closers {
		_ = socket.Close()
	}
}

// flow is a stream of probe packets from one endpoint to a port of another. The server echoes the probes of allowed
// flows.
type flow struct {
	id       int
	verdict  verdict
	protocol protocol
	from, to *endpoint
	port     uint16
	nodePort netip.AddrPort // if valid, the address that a UDP flow is sent to

	flowState // guarded by trafficGenerator.mu
}

type flowState struct {
	sent, arrived int
	lastReply     time.Time
	deniedSince   time.Time // when the flow's denial took effect; zero while the flow is allowed to arrive
}

func (f *flow) String() string {
	return fmt.Sprintf("%s to %s (%s %d)", f.from, f.to, f.protocol, f.port)
}

// hasEndpointOn reports whether the flow or its tunnel may start or end on n.
func (f *flow) hasEndpointOn(n *node) bool {
	return f.from.node == n || f.to.node == n || f.isEgress() && n.kind&gatewayKinds != 0
}

func (f *flow) mayBeRelayedBy(n *node) bool {
	return f.from.node != f.to.node && f.from.node.kind == behindNAT && f.to.node.kind == behindNAT && n.kind != behindNAT
}

// probe is the payload of a test packet. It is encoded as one line of text after payloadMarker.
type probe struct {
	flow  *flow
	sent  time.Time // when the request was sent
	reply bool
}

func (p probe) encode() []byte {
	return fmt.Appendf(nil, "%s%d %d %t\n", payloadMarker, p.flow.id, p.sent.UnixNano(), p.reply)
}

// trafficGenerator sends all flows, and records their outages, the denied packets that arrive, and resets.
type trafficGenerator struct {
	flows []*flow
	held  []*heldConnection

	mu               sync.Mutex
	outages          []outage
	deniedDeliveries []probe
	resets           []connectionReset
}

func (t *trafficGenerator) addFlow(v verdict, p protocol, from, to *endpoint, port uint16) {
	t.flows = append(t.flows, &flow{id: len(t.flows), verdict: v, protocol: p, from: from, to: to, port: port})
}

// findUDPFlow returns a UDP flow that addFlows has defined. It panics if there is none.
func (t *trafficGenerator) findUDPFlow(from, to *endpoint, port uint16) *flow {
	for _, f := range t.flows {
		if f.from == from && f.to == to && f.port == port && f.protocol == udp {
			return f
		}
	}
	panic(fmt.Sprintf("no flow from %s to %s on port %d", from, to, port))
}

func (t *trafficGenerator) decodeProbe(line string) (p probe, ok bool) {
	var id int
	var sent int64
	if _, err := fmt.Sscan(strings.TrimPrefix(line, payloadMarker), &id, &sent, &p.reply); err != nil || id < 0 || id >= len(t.flows) {
		return probe{}, false
	}
	p.flow, p.sent = t.flows[id], time.Unix(0, sent)
	return p, true
}

func (t *trafficGenerator) state(f *flow) flowState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return f.flowState
}

// address returns an endpoint's current or most recent IP.
func (t *trafficGenerator) address(e *endpoint) netip.Addr {
	t.mu.Lock()
	defer t.mu.Unlock()
	return e.lastIP
}

func (t *trafficGenerator) socketsOf(e *endpoint) *endpointSockets {
	t.mu.Lock()
	defer t.mu.Unlock()
	return e.sockets
}

// suspendDenial stops counting the packets that arrive on a denied flow as violations.
func (t *trafficGenerator) suspendDenial(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.deniedSince = time.Time{}
}

// resumeDenial counts each packet of a denied flow that is sent from now on, and arrives, as a violation.
func (t *trafficGenerator) resumeDenial(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.deniedSince = time.Now()
}

// attach opens an endpoint's sockets in the given network namespace, and closes its previous sockets.
func (t *trafficGenerator) attach(e *endpoint, namespace string, ip netip.Addr) error {
	s := &endpointSockets{netnsPath: namespace, ip: ip, openedAt: time.Now()}
	if err := nsenter.Path(namespace, func() error { return t.listen(e, s) }); err != nil {
		s.close()
		return fmt.Errorf("open the sockets of %s: %w", e, err)
	}
	t.detach(e)
	t.mu.Lock()
	defer t.mu.Unlock()
	e.sockets, e.lastIP = s, ip
	return nil
}

func (t *trafficGenerator) detach(e *endpoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e.sockets != nil {
		e.sockets.close()
		e.sockets = nil
	}
}

func (t *trafficGenerator) listen(e *endpoint, s *endpointSockets) (err error) {
	// The client binds no IP, so that the kernel selects the source as it does for other programs.
	if s.client, err = net.ListenUDP("udp4", &net.UDPAddr{Port: clientPort}); err != nil {
		return err
	}
	s.closers = append(s.closers, s.client)
	go t.serveUDP(e, s.client)
	for port := uint16(firstPort); port <= lastPort; port++ {
		address := netip.AddrPortFrom(s.ip, port)
		datagrams, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(address))
		if err != nil {
			return err
		}
		s.closers = append(s.closers, datagrams)
		go t.serveUDP(e, datagrams)
		streams, err := net.Listen("tcp4", address.String())
		if err != nil {
			return err
		}
		s.closers = append(s.closers, streams)
		go serveTCP(streams)
	}
	return nil
}

func (t *trafficGenerator) serveUDP(e *endpoint, conn *net.UDPConn) {
	buffer := make([]byte, 256)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buffer)
		if err != nil {
			return
		}
		// Check that the probe is meant for this endpoint: a packet that was in flight during a reboot can reach
		// another pod that has taken over the IP.
		switch p, ok := t.decodeProbe(string(buffer[:n])); {
		case ok && p.reply && p.flow.from == e:
			t.recordReply(p.flow)
		case ok && !p.reply && p.flow.to == e:
			t.recordArrival(p)
			if p.flow.verdict == allowed {
				p.reply = true
				// ignore the error: the client records a missing reply as an outage
				_, _ = conn.WriteToUDPAddrPort(p.encode(), from)
			}
		}
	}
}

// tcpPadding returns enough data to make a TCP exchange use full-sized packets.
func tcpPadding() []byte { return []byte(strings.Repeat("x", 2000) + "\n") }

func serveTCP(listener net.Listener) {
	for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
		go func() {
			defer closeWithReset(conn)
			_ = conn.SetDeadline(time.Now().Add(tcpTimeout))
			lines := bufio.NewReader(conn)
			request, err := lines.ReadString('\n')
			if _, errPadding := lines.ReadString('\n'); errors.Join(err, errPadding) == nil {
				_, _ = conn.Write(append([]byte(strings.Replace(request, "false", "true", 1)), tcpPadding()...))
				_, _ = lines.ReadByte() // block until the client closes the connection
			}
		}()
	}
}

// closeWithReset closes a connection with a TCP RST. After a normal close, the socket could linger and retransmit,
// which would keep its network namespace alive.
func closeWithReset(conn net.Conn) {
	_ = conn.(*net.TCPConn).SetLinger(0)
	_ = conn.Close()
}

func (t *trafficGenerator) recordArrival(p probe) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.flow.arrived++
	if since := p.flow.deniedSince; !since.IsZero() && p.sent.After(since) {
		t.deniedDeliveries = append(t.deniedDeliveries, p)
	}
}

func (t *trafficGenerator) recordReply(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if o, ok := f.outageUntil(now); ok {
		t.outages = append(t.outages, o)
	}
	f.lastReply = now
}

// outageUntil returns the interval from the flow's last reply to now, and whether it counts as an outage. The caller
// holds trafficGenerator.mu.
func (f *flow) outageUntil(now time.Time) (outage, bool) {
	o := outage{flow: f, interval: interval{f.lastReply, now}, probedSince: now}
	if f.from.sockets != nil && f.to.sockets != nil {
		o.probedSince = latestTime(f.lastReply, f.from.sockets.openedAt, f.to.sockets.openedAt)
	}
	return o, f.verdict == allowed && !f.lastReply.IsZero() && o.length() >= minOutage
}

// run sends probes until the context ends.
func (t *trafficGenerator) run(ctx context.Context) {
	for _, c := range t.held {
		go t.hold(ctx, c)
	}
	ticker := time.NewTicker(localDeniedInterval)
	defer ticker.Stop()
	const slots = int(probeInterval / localDeniedInterval)
	for tick := 0; ctx.Err() == nil; tick++ {
		<-ticker.C
		for _, f := range t.flows {
			// Stagger the nodes, but let each node send all its probes on the same tick, so that wireguard-go can batch
			// them.
			turn := tick + 3*f.from.node.index
			switch {
			case f.protocol == tcp && turn%(2*slots) == 0:
				go t.exchangeTCP(f)
			case f.protocol == udp && (turn%slots == 0 || f.verdict == denied && (f.from.node == f.to.node || f.isInbound())):
				t.sendUDP(f, t.socketsOf(f.from), t.socketsOf(f.to))
			}
		}
	}
}

// sendUDP sends one probe, unless one of the flow's ends has no sockets.
func (t *trafficGenerator) sendUDP(f *flow, from, to *endpointSockets) {
	if from == nil || to == nil {
		return
	}
	// Set a deadline, so that a send buffer full of packets for an unresolved neighbor does not block the other flows.
	_ = from.client.SetWriteDeadline(time.Now().Add(localDeniedInterval))
	if _, err := from.client.WriteToUDPAddrPort(probe{flow: f, sent: time.Now()}.encode(), cmp.Or(f.nodePort, netip.AddrPortFrom(to.ip, f.port))); err == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		f.sent++
	}
}

func (t *trafficGenerator) exchangeTCP(f *flow) {
	from, to := t.socketsOf(f.from), t.socketsOf(f.to)
	if from == nil || to == nil {
		return
	}
	request := probe{flow: f, sent: time.Now()}
	var conn net.Conn
	if err := nsenter.Path(from.netnsPath, func() (err error) {
		conn, err = net.DialTimeout("tcp4", netip.AddrPortFrom(to.ip, f.port).String(), tcpTimeout)
		return err
	}); err != nil {
		return
	}
	defer closeWithReset(conn)
	_ = conn.SetDeadline(time.Now().Add(tcpTimeout))
	// ignore the error: a failed write makes the read below fail
	_, _ = conn.Write(append(request.encode(), tcpPadding()...))
	request.reply = true
	want := append(request.encode(), tcpPadding()...)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err == nil && string(got) == string(want) {
		t.recordReply(f)
	}
}

// requireReplies returns an error unless every allowed flow has had a reply after the given time, and within the last
// minOutage.
func (t *trafficGenerator) requireReplies(after time.Time) error {
	after = latestTime(after, time.Now().Add(-minOutage))
	for _, f := range t.flows {
		if f.verdict == allowed && !t.state(f).lastReply.After(after) {
			return fmt.Errorf("%s gets no reply", f)
		}
	}
	return nil
}

// addToHistory adds the recorded events and the ongoing outages to h.
func (t *trafficGenerator) addToHistory(h *roundHistory) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.outages, h.deniedDeliveries = append(h.outages, t.outages...), append(h.deniedDeliveries, t.deniedDeliveries...)
	h.resets = append(h.resets, t.resets...)
	for _, f := range t.flows {
		if o, ok := f.outageUntil(h.to); ok {
			h.outages = append(h.outages, o)
		}
	}
}

// discardConsumed drops the recorded events that were copied to h, and keeps later denied deliveries and resets for
// the next round.
func (t *trafficGenerator) discardConsumed(h *roundHistory) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.outages, t.deniedDeliveries = nil, t.deniedDeliveries[len(h.deniedDeliveries):]
	t.resets = t.resets[len(h.resets):]
}
