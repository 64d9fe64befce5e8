package hosttrace

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// packetLifetime is how long after a socket was opened its packets, late responses and denial records can appear.
	packetLifetime = 2 * agentapi.LookupTimeout
	// conntrackLifetime is how long the conntrack entry of a query can exist. An entry in TIME_WAIT lasts two minutes,
	// and the kernel may take another minute to report its end.
	conntrackLifetime = agentapi.LookupTimeout + 3*time.Minute
	// noticeLeadTime is how long a socket's notice precedes its first packet, which may take the other lane.
	noticeLeadTime = 20 * time.Millisecond
	// maxSockets is the number of remembered sockets from which the notices of other nodes are ignored.
	maxSockets = 4096
)

// socketPurpose is why `kith why` opened a socket. Its values are sent to other agents.
type socketPurpose string

const (
	forProbe  socketPurpose = "probe"
	forLookup socketPurpose = "lookup"
)

// socketNotice is the message in which an agent announces a socket. IPs are those of the source pod or node.
type socketNotice struct {
	Purpose socketPurpose `json:"purpose"`
	IPs     []netip.Addr  `json:"ips"`
	Port    uint16        `json:"port"`
}

type socketKey struct {
	purpose socketPurpose
	client  netip.AddrPort
}

// ProbeSockets remembers the sockets that the cluster's agents have opened for `kith why`, so that their traffic can be
// told from a pod's own. The source port alone cannot tell it, because pods and masquerading use the same ports. A node
// that misses a notice treats the traffic as the pod's own. The zero value is ready to use.
type ProbeSockets struct {
	// Announce, if set, sends a notice to the Receive method on all other nodes. Any node may have the backend that a
	// Service selects.
	Announce func(notice []byte)

	mu       sync.Mutex
	nodes    []policy.Node
	openedAt map[socketKey]time.Time
}

// SetNodes sets the nodes against which notices are validated.
func (s *ProbeSockets) SetNodes(nodes []policy.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes = nodes
}

// Receive handles a notice from another node. It ignores IPs that belong neither to that node nor to its pods.
func (s *ProbeSockets) Receive(sender string, notice []byte) {
	var n socketNotice
	if json.Unmarshal(notice, &n) != nil || n.Purpose != forProbe && n.Purpose != forLookup {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expireLocked()
	i := slices.IndexFunc(s.nodes, func(node policy.Node) bool { return node.Name == sender })
	if i < 0 || len(s.openedAt) >= maxSockets {
		return
	}
	n.IPs = slices.DeleteFunc(n.IPs, func(ip netip.Addr) bool {
		return !anyPrefixContains(s.nodes[i].PodCIDRs, ip) && !slices.Contains(s.nodes[i].AllIPs(), ip)
	})
	s.addLocked(n)
}

// register remembers a socket of this agent, and announces it.
func (s *ProbeSockets) register(n socketNotice) {
	s.mu.Lock()
	s.expireLocked()
	s.addLocked(n)
	s.mu.Unlock()
	if notice, err := json.Marshal(n); err == nil && s.Announce != nil {
		s.Announce(notice)
		time.Sleep(noticeLeadTime)
	}
}

func (s *ProbeSockets) expireLocked() {
	oldest := time.Now().Add(-conntrackLifetime)
	maps.DeleteFunc(s.openedAt, func(_ socketKey, at time.Time) bool { return at.Before(oldest) })
}

func (s *ProbeSockets) addLocked(n socketNotice) {
	if s.openedAt == nil {
		s.openedAt = map[socketKey]time.Time{}
	}
	for _, ip := range n.IPs {
		s.openedAt[socketKey{n.Purpose, netip.AddrPortFrom(ip, n.Port)}] = time.Now()
	}
}

// IsProbe reports whether a connection from client belongs to `kith why --probe`.
func (s *ProbeSockets) IsProbe(client netip.AddrPort) bool {
	return s.openedWithin(socketKey{forProbe, client}, packetLifetime)
}

// AwaitsResponse reports whether a DNS response to client belongs to a lookup.
func (s *ProbeSockets) AwaitsResponse(client netip.AddrPort) bool {
	return s.openedWithin(socketKey{forLookup, client}, packetLifetime)
}

// IsLookup reports whether a DNS connection from client belongs to a lookup.
func (s *ProbeSockets) IsLookup(client netip.AddrPort) bool {
	return s.openedWithin(socketKey{forLookup, client}, conntrackLifetime)
}

func (s *ProbeSockets) openedWithin(key socketKey, d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, found := s.openedAt[key]
	return found && time.Since(at) <= d
}

// probeDialer opens registered sockets. The calling thread must be in the network namespace of from.
type probeDialer struct {
	sockets *ProbeSockets
	purpose socketPurpose
	from    endpoint
	// delay is the total time for which registration has delayed connections.
	delay time.Duration
	// source is the local IP and port of the last connection.
	source netip.AddrPort
}

// dial registers a socket after binding it, so that a port which the pod is using is never registered.
func (d *probeDialer) dial(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{Control: func(network, _ string, raw syscall.RawConn) (err error) {
		n := socketNotice{Purpose: d.purpose, IPs: slices.Concat(d.from.pod.Addresses, d.from.node.AllIPs())}
		controlErr := raw.Control(func(fd uintptr) { n.Port, err = bindProbePort(int(fd), network) })
		if err := errors.Join(controlErr, err); err != nil {
			return err
		}
		start := time.Now()
		d.sockets.register(n)
		d.delay += time.Since(start)
		return nil
	}}
	// For a literal IP, Go creates the socket on this thread, and so in its network namespace.
	conn, err := dialer.DialContext(ctx, network, to.String())
	if err == nil {
		d.source, _ = netip.ParseAddrPort(conn.LocalAddr().String())
	}
	return conn, err
}

// bindProbePort binds a socket of a network such as "tcp6" to a free port from flow.FirstProbePort on. The first choice
// follows the clock and repeats after 128 seconds, when conntrack has forgotten an earlier probe.
func bindProbePort(fd int, network string) (uint16, error) {
	const ports, millisPerPort = 1<<16 - flow.FirstProbePort, 250
	first := int(time.Now().UnixMilli() / millisPerPort % ports)
	// A pod with a widened ip_local_port_range may use all of these ports, so the search continues below them.
	for i := range 1 << 15 {
		port := flow.FirstProbePort + (first+i)%ports
		if i >= ports {
			port = 1<<16 - 1 - i
		}
		var address unix.Sockaddr = &unix.SockaddrInet4{Port: port}
		if strings.HasSuffix(network, "6") {
			address = &unix.SockaddrInet6{Port: port}
		}
		if err := unix.Bind(fd, address); !errors.Is(err, unix.EADDRINUSE) {
			return uint16(port), err
		}
	}
	return 0, errors.New("all source ports are in use")
}
