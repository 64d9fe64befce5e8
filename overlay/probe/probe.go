// Package probe does the socket I/O for package path. It sends UDP probes through the tunnel from this node's mesh IPs,
// and responds to the probes of other nodes.
//
// Input: the mesh IPs of this node and of the nodes to probe. Output: the state of each path, and a notification when a
// path MTU changes.
//
// Invariants:
//   - It listens only on mesh IPs, and responds only to known nodes, with a packet no larger than the probe.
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

	"github.com/kithnet/kith/overlay/path"
)

// Prober probes the paths to other nodes, and responds to their probes.
type Prober struct {
	port    uint16
	changed chan struct{}
	wake    chan struct{}

	mu      sync.Mutex
	table   *path.Table
	own     []netip.Addr
	sockets []*socket
	address map[string]netip.Addr
	name    map[netip.Addr]string
	sizes   map[string]int
	stuck   []string
}

// New returns a Prober that uses the given UDP port, which must be the same on all nodes.
func New(port uint16, config path.Config) *Prober {
	return &Prober{port: port, table: path.New(config), changed: make(chan struct{}, 1), wake: make(chan struct{}, 1)}
}

// Follow sets this node's mesh IPs and the nodes to probe. The IPs need not be assigned to an interface yet.
func (p *Prober) Follow(own []netip.Addr, targets []path.Destination) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.address, p.name = map[string]netip.Addr{}, map[netip.Addr]string{}
	follow := make([]path.Target, 0, len(targets))
	for _, t := range targets {
		p.address[t.Name], p.name[t.Address] = t.Address, t.Name
		follow = append(follow, t.Target)
	}
	p.table.Follow(time.Now(), follow)
	signal(p.wake)
	return p.listen(own)
}

// rebindSockets opens a socket for each mesh IP, replacing the old sockets, unless the IPs are unchanged.
func (p *Prober) listen(own []netip.Addr) error {
	if slices.Equal(own, p.own) {
		return nil
	}
	err := p.close()
	for _, addr := range own {
		s, failed := listen(netip.AddrPortFrom(addr, p.port))
		if failed != nil {
			return errors.Join(err, failed)
		}
		p.sockets = append(p.sockets, s)
		go s.receive(p.take)
	}
	p.own = slices.Clone(own)
	return err
}

func (p *Prober) close() error {
	var failed error
	for _, s := range p.sockets {
		if err := s.conn.Close(); err != nil {
			failed = errors.Join(failed, fmt.Errorf("close probe socket: %w", err))
		}
	}
	p.sockets, p.own = nil, nil
	return failed
}

// Run sends probes until ctx is canceled, and then closes the sockets.
func (p *Prober) Run(ctx context.Context) error {
	for {
		timer := time.NewTimer(time.Until(p.round()))
		select {
		case <-ctx.Done():
			timer.Stop()
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.close()
		case <-p.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// sendDueProbes sends the probes that are due, and returns when to call it again.
func (p *Prober) round() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Rate-limit the work: every response wakes the loop in Run, and each pass visits every peer.
	if rested := p.table.RestsUntil(); time.Now().Before(rested) {
		return rested
	}
	probes, next := p.table.Due(time.Now())
	for _, probe := range probes {
		to := p.address[probe.Node]
		for i, addr := range p.own {
			if addr.Is4() == to.Is4() {
				p.sockets[i].ask(probe, netip.AddrPortFrom(to, p.port))
				break
			}
		}
	}
	p.tell()
	return next
}

// notifyIfChanged triggers Changed if a path MTU has changed or a peer should be recreated.
func (p *Prober) tell() {
	stuck := p.table.Remake(time.Now())
	p.stuck = append(p.stuck, stuck...)
	sizes := p.mtus()
	if len(stuck) > 0 || !maps.Equal(sizes, p.sizes) {
		p.sizes = sizes
		signal(p.changed)
	}
}

func (p *Prober) take(s *socket, got packet, from netip.AddrPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	name, known := p.name[from.Addr()]
	if !known || from.Port() != p.port {
		return
	}
	if got.kind == question {
		p.table.Probed(time.Now(), name)
		s.send(packet{answer, got.number}, 0, from)
		return
	}
	p.table.Answer(time.Now(), name, got.number)
	signal(p.wake)
}

// Changed returns a channel that fires when the result of MTUs changes or a peer should be recreated. It supports only
// one receiver.
func (p *Prober) Changed() <-chan struct{} { return p.changed }

// MTUs returns the known path MTUs, by node name.
func (p *Prober) MTUs() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mtus()
}

func (p *Prober) mtus() map[string]int {
	out := map[string]int{}
	for _, way := range p.table.Paths() {
		if way.MTU > 0 {
			out[way.Node] = way.MTU
		}
	}
	return out
}

// Paths returns the state of every path, sorted by node name.
func (p *Prober) Paths() []path.Path {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.table.Paths()
}

// Remake returns the nodes whose WireGuard peers should be recreated now. It returns a node at most once per outage.
func (p *Prober) Remake() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	// The tunnel may have recovered while the caller was busy.
	stuck := slices.DeleteFunc(p.stuck, func(node string) bool { return !p.table.Stalled(node) })
	p.stuck = nil
	return stuck
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
