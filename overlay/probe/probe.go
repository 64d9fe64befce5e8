// Package probe does the socket I/O for package path. It sends UDP probes through the tunnel from this node's mesh IPs,
// and responds to the probes of other nodes.
//
// Input: the mesh IPs of this node and of the nodes to probe. Output: the state of each path, and a notification when a
// path MTU changes, or a lane (WireGuard device) stalls or recovers.
//
// Invariants:
//   - It listens only on mesh IPs, and responds only to known nodes, with a packet that is at most one byte larger
//     than the probe. A probe of a lane check gets one packet per lane.
//   - A probe is sent at its full size or not at all. One that must not be fragmented is marked ECT(1), which WireGuard
//     copies to the outer packet. The sender's nftables rules set DF on such packets, and the receiver's drop their
//     fragments.
//
// Out of scope: scheduling probes and interpreting responses.
package probe

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/path"
)

// Prober probes the paths to other nodes, and responds to their probes.
type Prober struct {
	// IsSynced, if not nil, reports whether this node's rules follow the cluster, which its responses then confirm.
	// OnSynced, if not nil, is called when a node enters the result of Synced. Both must be set before SetTargets is
	// called, and must not call the Prober.
	IsSynced func() bool
	OnSynced func()

	port     uint16
	changed  chan struct{}
	wake     chan struct{}
	messages chan []byte

	mu             sync.Mutex
	table          *path.Table
	localIPs       []netip.Addr
	sockets        []*socket
	ipByNode       map[string]netip.Addr
	nodeByIP       map[netip.Addr]string
	lastMTUs       map[string]int
	stalledPeers   []string
	syncedUntil    map[string]time.Time // by node name
	syncedLifetime time.Duration        // how long a response counts: until the next one is due, after one lost probe

	lanes             *laneSocket // nil without EnableLanes
	lastMessageNumber uint64
	messageHeads      map[string]messageHead // by node name
}

// New returns a Prober that uses the given UDP port, which must be the same on all nodes.
func New(port uint16, config path.Config) *Prober {
	return &Prober{
		port: port, table: path.New(config), changed: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		messages: make(chan []byte, maxQueuedMessages), messageHeads: map[string]messageHead{},
		ipByNode: map[string]netip.Addr{}, nodeByIP: map[netip.Addr]string{},
		syncedUntil: map[string]time.Time{}, syncedLifetime: config.Interval + 2*config.Timeout,
	}
}

// SetTargets sets this node's mesh IPs and the nodes to probe. The IPs need not be assigned to an interface yet.
func (p *Prober) SetTargets(own []netip.Addr, targets []path.Destination) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.ipByNode)
	clear(p.nodeByIP)
	tableTargets := make([]path.Target, 0, len(targets))
	for _, t := range targets {
		p.ipByNode[t.Name], p.nodeByIP[t.Address] = t.Address, t.Name
		tableTargets = append(tableTargets, t.Target)
	}
	maps.DeleteFunc(p.messageHeads, func(node string, _ messageHead) bool { return !p.ipByNode[node].IsValid() })
	maps.DeleteFunc(p.syncedUntil, func(node string, _ time.Time) bool { return !p.ipByNode[node].IsValid() })
	p.table.SetTargets(time.Now(), tableTargets)
	task.Wake(p.wake)
	return p.rebindSockets(own)
}

// rebindSockets opens a socket for each mesh IP, replacing the old sockets, unless the IPs are unchanged.
func (p *Prober) rebindSockets(own []netip.Addr) error {
	if slices.Equal(own, p.localIPs) {
		return nil
	}
	err := p.closeSockets()
	for _, addr := range own {
		s, failed := listen(netip.AddrPortFrom(addr, p.port))
		if failed != nil {
			return errors.Join(err, failed)
		}
		p.sockets = append(p.sockets, s)
		go s.receiveLoop(p.handlePacket)
	}
	p.localIPs = slices.Clone(own)
	return err
}

func (p *Prober) closeSockets() error {
	var failed error
	for _, s := range p.sockets {
		if err := s.conn.Close(); err != nil {
			failed = errors.Join(failed, fmt.Errorf("close probe socket: %w", err))
		}
	}
	p.sockets, p.localIPs = nil, nil
	return failed
}

// Run sends probes until ctx is canceled, and then closes the sockets.
func (p *Prober) Run(ctx context.Context) error {
	for {
		timer := time.NewTimer(time.Until(p.sendDueProbes()))
		select {
		case <-ctx.Done():
			timer.Stop()
			p.mu.Lock()
			defer p.mu.Unlock()
			err := p.closeSockets()
			if p.lanes != nil {
				err, p.lanes = errors.Join(err, p.lanes.close()), nil
			}
			return err
		case <-p.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// sendDueProbes sends the probes that are due, and returns when to call it again.
func (p *Prober) sendDueProbes() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Rate-limit the work, because every response wakes the loop in Run, and each pass visits every peer.
	if nextScan := p.table.NextScan(); time.Now().Before(nextScan) {
		return nextScan
	}
	probes, next := p.table.DueProbes(time.Now())
	for _, probe := range probes {
		if lane, ok := probe.Lane(); ok {
			p.sendLaneProbe(probe, lane)
			continue
		}
		to := p.ipByNode[probe.Node]
		for i, addr := range p.localIPs {
			if addr.Is4() == to.Is4() {
				p.sockets[i].sendProbe(probe, netip.AddrPortFrom(to, p.port))
				break
			}
		}
	}
	p.notifyIfChanged()
	return next
}

// notifyIfChanged triggers Changed if a path MTU or the verdict on a lane has changed, or a peer should be recreated.
func (p *Prober) notifyIfChanged() {
	stuck := p.table.PeersToRecreate(time.Now())
	p.stalledPeers = append(p.stalledPeers, stuck...)
	known, changed := 0, p.table.LanesChanged()
	for node, mtu := range p.table.MTUs() {
		known++
		changed = changed || p.lastMTUs[node] != mtu
	}
	if len(stuck) > 0 || changed || known != len(p.lastMTUs) {
		p.lastMTUs = maps.Collect(p.table.MTUs())
		task.Wake(p.changed)
	}
}

func (p *Prober) handlePacket(s *socket, got packet, from netip.AddrPort, payload []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	name, known := p.nodeByIP[from.Addr()]
	if !known || from.Port() != p.port {
		return
	}
	_, checksLane := path.Probe{Number: got.number}.Lane()
	switch half := payload[:min(len(payload), maxMessageHalf)]; {
	case got.kind == kindMessageHead:
		p.messageHeads[name] = messageHead{got.number, slices.Clone(half)}
	case got.kind == kindMessageTail:
		p.completeMessage(name, got.number, half)
	case got.kind == kindResponse:
		p.table.RecordResponse(time.Now(), name, got.number)
		if len(payload) == 0 {
			p.recordSynced(name)
		}
	case got.kind == kindResponseOnLane0 || got.kind == kindResponseOnLane1:
		p.table.RecordLaneResponse(time.Now(), name, got.number, int(got.kind-kindResponseOnLane0))
	case checksLane && p.lanes != nil:
		p.respondOnLanes(name, got.number)
	case got.kind == kindRequest:
		s.send(packet{kindResponse, got.number}, s.headerBytes+p.responseLength(), from)
		if !p.table.RecordProbe(time.Now(), name, s.headerBytes+headerLength+len(payload)) {
			return
		}
	}
	task.Wake(p.wake)
}

// Changed returns a channel that fires when the result of MTUs changes, a lane stalls or recovers, or a peer should be
// recreated. It supports only one receiver.
func (p *Prober) Changed() <-chan struct{} { return p.changed }

// MTUs returns the known path MTUs, by node name.
func (p *Prober) MTUs() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Collect(p.table.MTUs())
}

// Paths returns the state of every path, sorted by node name.
func (p *Prober) Paths() []path.Path {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.table.Paths()
}

// Responsive returns the sorted names of the nodes that answered their last probe.
func (p *Prober) Responsive() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.table.Responsive()
}

// PeersToRecreate returns the nodes whose WireGuard peers should be recreated now, each at most once per outage.
func (p *Prober) PeersToRecreate() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Drop the nodes whose tunnel has recovered since they were queued.
	stuck := slices.DeleteFunc(p.stalledPeers, func(node string) bool { return !p.table.Stalled(node) })
	p.stalledPeers = nil
	return stuck
}
