// Package announce exchanges pod IP announcements between nodes, over UDP inside the WireGuard tunnel. An announcement
// says that a node has assigned an IP to a pod, and reaches the other nodes sooner than the API server's update does.
// The package also carries opaque messages to one node or to all.
//
// The input is this node's mesh IPs (its addresses inside the tunnel), and the mesh IPs and pod CIDRs of the other
// nodes. The output is identity.Announcement values, labeled with the sending node.
//
// Invariants:
//   - An announcement is accepted only from another node's mesh IP, through a WireGuard device (which authenticates the
//     source), and only for IPs in that node's pod CIDRs.
//   - Announce and Withdraw never block on the network, and their queue is bounded.
//
// There are no acknowledgments. Each announcement is sent several times, and a node that misses all copies learns the
// IP from the API server or through Verify. Out of scope: applying announcements, and checking that the pod runs on the
// sending node.
package announce

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
)

// Lifetime is how long a received announcement stays valid on a node that follows the API server.
const Lifetime = time.Minute

// maxQueued limits both the send queue and the number of announcements that await retransmission.
const maxQueued = 1024

// sendSchedule returns the times at which an announcement is sent, relative to when it was queued.
func sendSchedule() []time.Duration {
	return []time.Duration{0, 10 * time.Millisecond, 50 * time.Millisecond, 200 * time.Millisecond, time.Second}
}

// withdrawalSchedule is the sendSchedule of a withdrawal. It is shorter, because no pod waits for a withdrawal, and the
// announcement for the IP's next pod has the same effect.
func withdrawalSchedule() []time.Duration { return []time.Duration{0, 200 * time.Millisecond} }

// Node is a peer node, with its mesh IPs and pod CIDRs.
type Node struct {
	Name     string
	MeshIPs  []netip.Addr
	PodCIDRs []netip.Prefix
}

// Announcer sends and receives announcements.
type Announcer struct {
	port           uint16
	devices        []string
	onAnnouncement func(identity.Announcement)
	queue          chan outgoingAnnouncement
	queries        chan query
	pacer          pacer // used only by Run
	// OnMessage is called for each opaque message from another node, and must not retain the slice. It must be set
	// before SetNodes is called.
	OnMessage func(sender Node, message []byte)
	// NodesToSkip, if not nil, returns the names of the nodes to which announcements should currently not be sent. It
	// must be set before Run or SetNodes is called.
	NodesToSkip func() map[string]bool

	mu            sync.Mutex
	localIPs      []netip.Addr
	sockets       []*socket
	nodes         []Node
	nodeByMeshIP  map[netip.Addr]Node
	deviceIndexes []int // indexes of the interfaces on which packets are accepted
	lastSequence  uint64
}

// outgoingAnnouncement is an encoded announcement that has transmissions left.
type outgoingAnnouncement struct {
	packet         []byte
	queuedAt       time.Time
	remainingSends []time.Duration // times of the remaining transmissions, as offsets from queuedAt
}

// New returns an Announcer for a UDP port, which must be the same on all nodes. It accepts packets only from the named
// devices. onAnnouncement is called for each valid announcement, possibly from several goroutines.
func New(port uint16, devices []string, onAnnouncement func(identity.Announcement)) *Announcer {
	return &Announcer{
		port: port, devices: devices, onAnnouncement: onAnnouncement, queue: make(chan outgoingAnnouncement, maxQueued),
		nodeByMeshIP: map[netip.Addr]Node{}, queries: make(chan query, maxQueuedQueries),
	}
}

// SetNodes sets this node's mesh IPs and the list of peers. The IPs need not be assigned to an interface yet.
func (a *Announcer) SetNodes(localIPs []netip.Addr, nodes []Node) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.nodes, a.nodeByMeshIP = nodes, map[netip.Addr]Node{}
	for _, n := range nodes {
		for _, addr := range n.MeshIPs {
			a.nodeByMeshIP[addr] = n
		}
	}
	var deviceIndexes []int
	for _, name := range a.devices {
		if device, err := net.InterfaceByName(name); err == nil {
			deviceIndexes = append(deviceIndexes, device.Index)
		}
	}
	return a.rebind(localIPs, deviceIndexes)
}

// rebind replaces the sockets if the local IPs or the devices have changed.
func (a *Announcer) rebind(localIPs []netip.Addr, deviceIndexes []int) error {
	if slices.Equal(localIPs, a.localIPs) && slices.Equal(deviceIndexes, a.deviceIndexes) {
		return nil
	}
	err := a.close()
	for _, addr := range localIPs {
		s, failed := listen(netip.AddrPortFrom(addr, a.port))
		if failed != nil {
			return errors.Join(err, failed, a.close())
		}
		a.sockets = append(a.sockets, s)
		if failed := s.restrictToDevices(deviceIndexes); failed != nil {
			return errors.Join(err, failed, a.close())
		}
		go s.receive(a.handlePacket)
	}
	a.localIPs, a.deviceIndexes = slices.Clone(localIPs), deviceIndexes
	return err
}

func (a *Announcer) close() error {
	var failed error
	for _, s := range a.sockets {
		failed = errors.Join(failed, s.conn.Close())
	}
	a.sockets, a.localIPs = nil, nil
	return failed
}

// Announce tells the other nodes that a pod has the given IPs.
func (a *Announcer) Announce(p identity.PodRef, addresses []netip.Addr) error {
	return a.enqueue(p, addresses, sendSchedule())
}

// Withdraw tells the other nodes that the IPs are free.
func (a *Announcer) Withdraw(addresses []netip.Addr) error {
	return a.enqueue(identity.PodRef{}, addresses, withdrawalSchedule())
}

// nextSequence returns a new sequence number. It is based on the wall clock, so that it also increases across restarts.
// The caller must hold a.mu.
func (a *Announcer) nextSequence() uint64 {
	a.lastSequence = max(a.lastSequence+1, uint64(time.Now().UnixNano()))
	return a.lastSequence
}

func (a *Announcer) enqueue(p identity.PodRef, addresses []netip.Addr, schedule []time.Duration) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	packet, err := encodeAnnouncement(identity.Announcement{PodRef: p, Addresses: addresses, Sequence: a.nextSequence()})
	if err != nil {
		return err
	}
	select {
	case a.queue <- outgoingAnnouncement{packet, time.Now(), schedule}:
		return nil
	default:
		return errors.New("the announcement queue is full")
	}
}
