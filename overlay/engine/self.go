package engine

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/task"
)

type (
	// Interfaces says what addresses this node has.
	Interfaces interface {
		Addresses() ([]overlay.Placed, error)
		// SourceTo returns the address that packets to another bear.
		SourceTo(netip.Addr) (netip.Addr, error)
	}
	// Publisher writes on this node's Node object. It tries until it succeeds or ctx ends.
	Publisher interface {
		Publish(context.Context, overlay.Publication) error
	}
	// Gossiper hands this node's claim to the other members, and encrypts with the cluster's keys.
	Gossiper interface {
		SetRecord(ctx context.Context, record []byte) error
		SetKeys([][]byte) error
	}
	// GossipKeys are the cluster's.
	GossipKeys interface {
		Keys() ([][]byte, error)
		Changed() <-chan struct{}
	}
)

// Self is this node in the mesh: where it is, and what it says of itself. Its exported fields are set before the first call.
type Self struct {
	Log        *slog.Logger
	Name       string
	Port       uint16 // WireGuard's, for the first lane
	Claim      *OwnClaim
	Nodes      *Nodes
	Interfaces Interfaces
	// Choice is what the configuration says of this node's address. Targets returns the addresses that Choice.Reaches stands for.
	Choice  overlay.Choice
	Targets func() ([]netip.Addr, error)
	// APIServers returns the API server's addresses, for a Node without an InternalIP. It may be nil.
	APIServers func() []netip.Addr
	// OwnInterfaces is how the names of Kith's own interfaces begin: no address there is the underlay's.
	OwnInterfaces string
	// Advertisement returns what the mesh is ready for. Until it knows, the annotations keep their values, so that a restart does not
	// turn encryption off. It may be nil.
	Advertisement func() (Advertisement, bool)

	obstacle atomic.Pointer[string]
}

// lookEvery is how often this node looks whether its address is still its own: interfaces change without its Node.
const lookEvery = 5 * time.Second

// Node returns this node's own Node, if there is one.
func (s *Self) Node() (overlay.Node, bool) { return s.Nodes.Get(s.Name) }

// Obstacle returns what keeps this node from its place in the mesh, or from a new one; empty: nothing.
func (s *Self) Obstacle() string {
	if text := s.obstacle.Load(); text != nil {
		return *text
	}
	return ""
}

// SetObstacle has Obstacle return an error's text.
func (s *Self) SetObstacle(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	s.obstacle.Store(&text)
}

// Introduce makes this node's claim say who it is, which keys it has, and where it is to be found.
func (s *Self) Introduce(keys Keyring, address netip.Addr) error {
	self, ok := s.Node()
	if !ok {
		return fmt.Errorf("node %s is not known", s.Name)
	}
	public, generation := keys.Public()
	return s.Claim.Update(func(c *claim.Claim) {
		c.UID, c.Keys, c.Generation, c.Settled = self.UID, public, generation, min(c.Settled, generation)
		c.Endpoints = []netip.AddrPort{netip.AddrPortFrom(address, s.Port)}
	})
}

// Publish keeps this node's claim and addresses on its Node object, also after the object was recreated, until ctx ends. What it
// cannot find out or keep on disk now, it tries again.
func (s *Self) Publish(ctx context.Context, to Publisher) error {
	nodes, claimed := s.Nodes.Changed(), s.Claim.Changed()
	logged := ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-nodes:
		case <-claimed:
		case <-task.Beat(lookEvery):
		}
		p, ok, err := s.publication()
		if err != nil && err.Error() != logged {
			logged = err.Error()
			s.Log.Error("failed to update this node's annotations", "error", err)
		}
		if err != nil || !ok {
			continue
		}
		logged = ""
		if err := to.Publish(ctx, p); err != nil {
			return task.IgnoreCanceled(ctx, err)
		}
	}
}

// publication returns what belongs on the Node object, if that and a claim are there.
func (s *Self) publication() (p overlay.Publication, ok bool, err error) {
	if !s.Nodes.HasSynced() { // what is cached may be of a Node before this one
		return p, false, nil
	}
	current, signed := s.Claim.Current()
	self, known := s.Node()
	if signed == nil || !known {
		return p, false, nil
	}
	if self.UID != current.UID {
		if err := s.Claim.Update(func(c *claim.Claim) { c.UID = self.UID }); err != nil {
			return p, false, err
		}
		_, signed = s.Claim.Current()
	}
	here, err := s.addresses()
	if err != nil {
		return p, false, err
	}
	self.Reached = s.claimed()
	p = overlay.Publication{SigningKey: s.Claim.SigningKey(), Claim: signed, Addresses: self.Found(here)}
	p.NodeTraffic, p.Hub, p.NATEndpoints = self.NodeTraffic, self.Hub, self.NATEndpoints
	if s.Advertisement != nil {
		if a, known := s.Advertisement(); known {
			p.NodeTraffic, p.Hub, p.NATEndpoints = a.NodeTraffic, self.NextHub(s.Port), a.NATEndpoints
		}
	}
	if before := self.SigningKey; before != "" && before != p.SigningKey.String() {
		s.Log.Warn("restoring the signing key annotation, which differs from this node's key; if the node lost its previous key, "+
			"run: kubectl kith mesh accept "+s.Name, "found", before, "own", p.SigningKey)
	}
	return p, true, nil
}

// Follow hands gossip this node's claim and the cluster's keys whenever they change, until ctx ends. A node that is no longer at
// address starts its agent again, by an error: sockets and claims then bear the new address, and the kernel keeps what it has
// meanwhile.
func (s *Self) Follow(ctx context.Context, address netip.Addr, members Gossiper, keys GossipKeys) error {
	claimed, rekeyed := s.Claim.Changed(), keys.Changed()
	logged := ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-claimed:
			_, signed := s.Claim.Current()
			if err := members.SetRecord(ctx, signed); err != nil {
				s.Log.Debug("claim not confirmed by gossip", "error", err)
			}
		case <-rekeyed:
			all, err := keys.Keys()
			if err == nil {
				err = members.SetKeys(all)
			}
			if err != nil {
				s.Log.Error("failed to update the gossip keys", "error", err)
			}
		case <-task.Beat(lookEvery):
			now, err := s.Address()
			switch {
			case err == nil && now != address:
				return fmt.Errorf("the node's address changed from %s to %s; restarting to use it", address, now)
			case err == nil:
				logged = ""
			case err.Error() != logged:
				logged = err.Error()
				s.Log.Warn("failed to determine the node's address; keeping the previous one", "address", address, "error", err)
			}
		}
	}
}
