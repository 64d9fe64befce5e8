package engine

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

type (
	// Interfaces provides the addresses of this node's network interfaces.
	Interfaces interface {
		Addresses() ([]overlay.InterfaceAddr, error)
		// SourceTo returns the source IP that the kernel selects for a destination.
		SourceTo(netip.Addr) (netip.Addr, error)
	}
	// Publisher writes annotations on the local Node. Publish retries until it succeeds or ctx is canceled.
	Publisher interface {
		Publish(context.Context, overlay.Publication) error
	}
	// Gossiper is the gossip layer. SetRecord distributes this node's claim (signed key advertisement), and SetKeys
	// sets the keys that encrypt gossip.
	Gossiper interface {
		SetRecord(ctx context.Context, record []byte) error
		SetKeys([][]byte) error
	}
	// GossipKeys provides the cluster's gossip encryption keys.
	GossipKeys interface {
		Keys() ([][]byte, error)
		Changed() <-chan struct{}
	}
)

// LocalNode determines this node's underlay IP, and publishes the node's claim (signed advertisement of its WireGuard
// keys and endpoint) on its Node and through gossip. Set the exported fields before calling any method.
type LocalNode struct {
	Log        *slog.Logger
	Name       string
	Port       uint16 // WireGuard port of the first device
	Claim      *OwnClaim
	Nodes      *Nodes
	Interfaces Interfaces
	// Selector selects the underlay IP. ResolveReaches resolves Selector.Reaches to IPs.
	Selector       overlay.UnderlaySelector
	ResolveReaches func() ([]netip.Addr, error)
	// APIServers returns the API server's addresses, for a Node without an InternalIP. It may be nil.
	APIServers func() []netip.Addr
	// InterfacePrefix is the name prefix of Kith's interfaces, whose addresses are never used for the underlay.
	InterfacePrefix string
	// Advertisement returns the node traffic annotations to publish, and whether they are known yet. Until they are
	// known, the annotations keep their current values, so that a restart does not turn encryption off. Advertisement
	// may be nil.
	Advertisement func() (Advertisement, bool)

	annotation claimAnnotation          // used only by Publish
	lastSeen   map[netip.Addr]time.Time // when Publish last found each verified IP on an interface
	lastError  atomic.Pointer[string]
}

// addressPollInterval is how often the interface addresses are checked, because they can change without a Node update.
const addressPollInterval = 5 * time.Second

// Node returns the local Node and whether it exists.
func (l *LocalNode) Node() (overlay.Node, bool) { return l.Nodes.Get(l.Name) }

// NotReadyReason returns why this node cannot join the mesh or determine its current IP, or "" if there is none.
func (l *LocalNode) NotReadyReason() string {
	if text := l.lastError.Load(); text != nil {
		return *text
	}
	return ""
}

// SetError sets the error that NotReadyReason reports. A nil error clears it.
func (l *LocalNode) SetError(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	l.lastError.Store(&text)
}

// UpdateClaim updates this node's claim with its Node UID, WireGuard keys and endpoint.
func (l *LocalNode) UpdateClaim(keys Keyring, address netip.Addr) error {
	self, ok := l.Node()
	if !ok {
		return fmt.Errorf("node %s is not known", l.Name)
	}
	public, generation := keys.Public()
	return l.Claim.Update(func(c *claim.Claim) {
		c.UID = self.UID
		c.Keys = public
		c.Generation = generation
		c.SettledGeneration = min(c.SettledGeneration, generation)
		c.Endpoints = []netip.AddrPort{netip.AddrPortFrom(address, l.Port)}
	})
}

// Publish keeps this node's claim and addresses up to date on its Node, even if the Node is recreated, until ctx is
// canceled. It retries after failing to read the addresses or save the claim.
func (l *LocalNode) Publish(ctx context.Context, to Publisher) error {
	nodes, claimed := l.Nodes.Changed(), l.Claim.Changed()
	logged := ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-nodes:
		case <-claimed:
		case <-task.AfterAligned(addressPollInterval):
		}
		p, ok, err := l.buildPublication()
		if err != nil && err.Error() != logged {
			logged = err.Error()
			l.Log.Error("failed to update this node's annotations", "error", err)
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

// buildPublication returns the annotations for the local Node. ok is false until both the Node and a claim exist.
func (l *LocalNode) buildPublication() (p overlay.Publication, ok bool, err error) {
	if !l.Nodes.HasSynced() { // the Node from the disk cache may have been deleted and recreated in the meantime
		return p, false, nil
	}
	current, signed := l.Claim.Current()
	self, known := l.Node()
	if signed == nil || !known {
		return p, false, nil
	}
	if self.UID != current.UID {
		if err := l.Claim.Update(func(c *claim.Claim) { c.UID = self.UID }); err != nil {
			return p, false, err
		}
		current, signed = l.Claim.Current()
	}
	signed = l.annotation.update(current, signed, time.Now())
	local, err := l.interfaceAddresses()
	if err != nil {
		return p, false, err
	}
	self.EndpointIPs = l.advertisedAddresses()
	p = overlay.Publication{SigningKey: l.Claim.SigningKey(), Claim: signed}
	p.Addresses, p.LostIPs = l.addressesToPublish(self, local)
	p.NodeTraffic = self.NodeTraffic
	p.Hub = self.Hub
	p.NATEndpoints = self.NATEndpoints
	if l.Advertisement != nil {
		if a, known := l.Advertisement(); known {
			p.NodeTraffic = a.NodeTraffic
			p.Hub = self.DesiredHub(l.Port)
			p.NATEndpoints = a.NATEndpoints
		}
	}
	if before := self.SigningKey; before != "" && before != p.SigningKey.String() {
		l.Log.Warn("restoring the signing key annotation, which differs from this node's key; if the node lost its previous key, "+
			"run: kubectl kith mesh accept "+l.Name, "found", before, "own", p.SigningKey)
	}
	return p, true, nil
}

// SyncGossip passes this node's claim and the gossip keys to the gossip layer whenever they change, until ctx is
// canceled. address is the underlay IP that the agent started with. If the node's IP changes, SyncGossip returns an
// error, so that the agent restarts with new sockets and a new claim. The mesh stays configured in the kernel
// meanwhile.
func (l *LocalNode) SyncGossip(ctx context.Context, address netip.Addr, members Gossiper, keys GossipKeys) error {
	claimed, rekeyed := l.Claim.Changed(), keys.Changed()
	logged := ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-claimed:
			_, signed := l.Claim.Current()
			if err := members.SetRecord(ctx, signed); err != nil {
				l.Log.Debug("claim not confirmed by gossip", "error", err)
			}
		case <-rekeyed:
			all, err := keys.Keys()
			if err == nil {
				err = members.SetKeys(all)
			}
			if err != nil {
				l.Log.Error("failed to update the gossip keys", "error", err)
			}
		case <-task.AfterAligned(addressPollInterval):
			currentAddress, err := l.Address()
			switch {
			case err == nil && currentAddress != address:
				return fmt.Errorf("the node's address changed from %s to %s; restarting to use it", address, currentAddress)
			case err == nil:
				logged = ""
			case err.Error() != logged:
				logged = err.Error()
				l.Log.Warn("failed to determine the node's address; keeping the previous one", "address", address, "error", err)
			}
		}
	}
}
