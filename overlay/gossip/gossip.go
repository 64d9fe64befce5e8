// Package gossip runs cluster membership and failure detection on HashiCorp's memberlist.
//
// Input: this node's record (its signed claim), the cluster's encryption keys, and seed addresses. Output: the members
// with their addresses and liveness. Every received record is passed to a [Verifier].
//
// Invariants:
//   - A member stays in the list, alive or dead, until Forget is called for it.
//   - Stopping sends no leave message, so a restart does not remove the node.
//   - Known addresses without a live member are retried indefinitely, so membership recovers after a partition.
//   - A member whose record the Verifier rejects is neither listed nor gossiped to others.
//   - Traffic that is not encrypted with one of the cluster's keys is counted and otherwise ignored.
//   - Every received record is either verified or counted as dropped, with a cause. A flooding sender uses bounded
//     memory, and does not use up other members' rate limits.
//
// Out of scope: the contents and validity of records, and the source of seeds and keys.
//
// Liveness is not signed, so any member can report another as dead. Use it only to decide what to try first.
// memberlist's incarnation numbers are not signed either: by using the highest one, a member can keep the victim from
// refuting the report.
package gossip

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Verifier decides which member records (signed key advertisements) are valid. It is called with memberlist's lock
// held, and must not call back into Gossip.
type Verifier interface {
	// Verify returns an error if the record must be rejected.
	Verify(claim.GossipClaim) error
	// ReportAddressConflict reports that a live member was announced at a second address.
	ReportAddressConflict(name string)
}

// Config configures [Start]. Keys are the 32-byte encryption keys: the first key encrypts, and all keys are tried for
// decryption. Zero fields of Intervals select the defaults.
type Config struct {
	Name      string
	Bind      netip.AddrPort
	Keys      [][]byte
	Record    []byte
	Verifier  Verifier
	Intervals Intervals
	Log       *slog.Logger

	// wrapTransport, if set, wraps the transport so that tests can inject faults.
	wrapTransport func(memberlist.NodeAwareTransport) memberlist.NodeAwareTransport
}

// Intervals configures the timing of failure detection, gossip and rejoining.
type Intervals struct {
	Probe    time.Duration // time between probes after an unanswered one; 2.5 times as long otherwise
	Gossip   time.Duration
	Rejoin   time.Duration
	PushPull time.Duration // time between full state exchanges (push/pull); memberlist lengthens it in large clusters
}

func (i Intervals) withDefaults() Intervals {
	if i.Probe == 0 {
		i.Probe = time.Second
	}
	if i.Gossip == 0 {
		i.Gossip = time.Second
	}
	if i.Rejoin == 0 {
		i.Rejoin = 5 * time.Second
	}
	if i.PushPull == 0 {
		i.PushPull = 30 * time.Second
	}
	return i
}

const (
	keyLength                = 32
	streamTimeout            = 5 * time.Second
	metadataBroadcastTimeout = 5 * time.Second // how long to wait for the broadcast of this node's changed metadata
	deadNodeReclaimTime      = time.Millisecond
	// gossipFanout is the number of members that each gossip round sends to. It is higher than memberlist's default of
	// 3, because Kith gossips once a second instead of five times. On an idle node, waking up five times a second would
	// cost more than all other gossip work.
	gossipFanout = 12
)

// Gossip is this node's membership in the cluster.
type Gossip struct {
	config      Config
	memberlist  *memberlist.Memberlist
	keys        *memberlist.Keyring
	memberTable *memberTable
	limiter     *limiter
	delegate    *delegate
	messages    *directMessageQueues
	logWriter   *logWriter
	dials       *dialTracker
	log         *slog.Logger
}

// Start binds the gossip port and starts responding to other members. Call Run to join them.
func Start(config Config) (*Gossip, error) {
	config.Intervals = config.Intervals.withDefaults()
	keys, err := newKeyring(config.Keys)
	if err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	g := &Gossip{config: config, keys: keys, log: config.Log, dials: &dialTracker{failed: map[netip.Addr]overlay.DialFailure{}}}
	g.memberTable = newMemberTable(config.Name, config.Verifier, func(c DropCause) { g.limiter.countDrop(c) })
	g.limiter = newLimiter(g.memberTable.isKnownIP, config.Log)
	g.logWriter = &logWriter{log: config.Log, now: time.Now, countDrop: g.limiter.countDrop}
	if g.delegate, err = newDelegate(config.Record, g.limiter.countDrop); err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	g.messages = g.delegate.messages
	if err := g.startMemberlist(); err != nil {
		return nil, fmt.Errorf("start gossip on %s: %w", config.Bind, err)
	}
	return g, nil
}

func (g *Gossip) startMemberlist() error {
	t, err := newTransport(g.config.Bind, g.limiter, g.keys.GetKeys, g.logWriter.recordUndecryptable)
	if err != nil {
		return err
	}
	t.dials = g.dials
	c := g.memberlistConfig()
	c.Transport = t
	if g.config.wrapTransport != nil {
		c.Transport = g.config.wrapTransport(t)
	}
	if g.memberlist, err = memberlist.Create(c); err != nil {
		return errors.Join(err, t.Shutdown())
	}
	// Start receiving only after Create has registered the local node. Otherwise memberlist would accept other members'
	// reports about this node.
	t.startReaders()
	return nil
}

func (g *Gossip) memberlistConfig() *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = g.config.Name
	c.BindAddr = g.config.Bind.Addr().String()
	c.BindPort = int(g.config.Bind.Port())
	c.AdvertisePort = int(g.config.Bind.Port())
	c.Keyring = g.keys
	// memberTable.NotifyAlive rejects members that use another version
	c.ProtocolVersion = memberlist.ProtocolVersion2Compatible
	c.TCPTimeout = streamTimeout
	c.ProbeInterval = g.config.Intervals.Probe
	c.ProbeTimeout = g.config.Intervals.Probe / 2
	c.Ping = probePacer{period: g.config.Intervals.Probe * 5 / 2}
	c.GossipInterval = g.config.Intervals.Gossip
	c.GossipNodes = gossipFanout
	c.PushPullInterval = g.config.Intervals.PushPull
	// Messages consist mostly of keys and signatures, which do not compress.
	c.EnableCompression = false
	// Let a node rejoin with a new address as soon as it is known to be dead.
	c.DeadNodeReclaimTime = deadNodeReclaimTime
	c.Delegate = g.delegate
	c.Events = g.memberTable
	c.Alive = g.memberTable
	c.Conflict = g.memberTable
	c.Logger = log.New(g.logWriter, "", 0)
	return c
}

// Members returns all known members, including this node and dead ones, sorted by name.
func (g *Gossip) Members() []overlay.Member { return g.memberTable.members() }

// Changed returns a channel that fires when the member list changes. It supports only one receiver.
func (g *Gossip) Changed() <-chan struct{} { return g.memberTable.changed }

// CountBadMessage counts a direct (member-to-member) message that is malformed or fails authentication.
func (g *Gossip) CountBadMessage() { g.limiter.countDrop(BadMessage) }

// CountInboxFull counts a direct (member-to-member) message that the consumer of Received dropped for lack of capacity.
func (g *Gossip) CountInboxFull() { g.limiter.countDrop(InboxFull) }

// UndecryptableCount returns the number of packets and streams that none of the cluster's keys could decrypt.
func (g *Gossip) UndecryptableCount() uint64 { return g.logWriter.undecryptableCount() }

// DropCounts returns the counts of traffic dropped before verification, by source IP and cause.
func (g *Gossip) DropCounts() []DropCount { return g.limiter.dropCounts() }

// RecentDropCounts is like DropCounts, but returns only the counts of members' IPs that grew within the last period.
func (g *Gossip) RecentDropCounts(period time.Duration) []DropCount {
	return g.limiter.recentDropCounts(period)
}

// Forget removes a dead member whose Node was deleted. It does nothing if the member is alive.
func (g *Gossip) Forget(name string) { g.memberTable.forget(name) }

// SetSeeds replaces the addresses to try for joining other members, keyed by member name.
func (g *Gossip) SetSeeds(seeds map[string][]netip.AddrPort) {
	g.messages.resize(len(seeds))
	g.memberTable.setSeeds(seeds)
}

// Addr returns this member's advertised address.
func (g *Gossip) Addr() netip.AddrPort { return addrPort(g.memberlist.LocalNode()) }

// SetRecord replaces this node's record (its signed key advertisement) and broadcasts it.
func (g *Gossip) SetRecord(ctx context.Context, record []byte) error {
	if err := g.delegate.setRecord(record); err != nil {
		return fmt.Errorf("set gossip record: %w", err)
	}
	done := make(chan error, 1)
	go func() { done <- g.memberlist.UpdateNode(metadataBroadcastTimeout) }()
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("set gossip record: %w", err)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Run sends queued messages and rejoins lost members until ctx is canceled, then shuts down. It sends no leave message,
// so that the other nodes keep their WireGuard peers for this node while its agent restarts.
func (g *Gossip) Run(ctx context.Context) error {
	var delivering sync.WaitGroup
	delivering.Go(func() { g.runSenders(ctx) })
	err := g.runRejoinLoop(ctx)
	delivering.Wait()
	if shutdownErr := g.memberlist.Shutdown(); shutdownErr != nil {
		return errors.Join(err, fmt.Errorf("stop gossip: %w", shutdownErr))
	}
	return err
}
