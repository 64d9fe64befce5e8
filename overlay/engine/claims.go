package engine

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/internal/pace"
)

// Claims stores each node's verified claim (its signed advertisement of WireGuard keys and endpoints). It wraps a
// claim.Store for concurrent use by gossip and the Engine. It logs rejected claims at most once a minute per node and
// cause, so that peers cannot flood the log.
type Claims struct {
	log      *slog.Logger
	changed  task.Signal
	throttle pace.Throttle // for the claims from gossip
	now      func() time.Time

	mu        sync.Mutex
	store     *claim.Store
	nodeCount int
	// time of the last log line per node and cause; Detail is empty in the map keys
	lastLogged map[claim.Rejection]time.Time
	// time of the last rejection that is a problem, with keys like those of lastLogged
	lastRejected map[claim.Rejection]time.Time
	// when gossip last had a claim that fits no known Node; zero if the Nodes have changed since
	unknownNodeSeenAt time.Time
}

const (
	rejectionLogInterval = time.Minute
	maxLoggedRejections  = 4096
	// unknownNodeRetention covers several of gossip's full state exchanges, each of which repeats every member's claim.
	unknownNodeRetention = 10 * time.Minute
)

// NewClaims returns an empty store. A node's gossip must come from gossipPort on one of the IPs in its claim.
func NewClaims(log *slog.Logger, gossipPort uint16) *Claims {
	return &Claims{
		log: log, now: time.Now,
		store: claim.NewStore(gossipPort), lastLogged: map[claim.Rejection]time.Time{}, lastRejected: map[claim.Rejection]time.Time{},
	}
}

// Changed returns a new subscription to changes of the stored claims.
func (c *Claims) Changed() <-chan struct{} { return c.changed.Subscribe() }

// Verify checks a claim received through gossip, and stores it if it is valid and newer.
func (c *Claims) Verify(h claim.GossipClaim) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.store.Revision()
	err := c.store.Verify(h, c.now())
	if c.store.Revision() != before {
		c.throttle.Notify(c.nodeCount, c.changed.Notify)
	}
	var r claim.Rejection
	if errors.As(err, &r) {
		c.recordRejection(r)
	}
	if r.Cause == claim.UnknownNode || r.Cause == claim.BadSignature { // a signature covers the Node's UID
		c.unknownNodeSeenAt = c.now()
	}
	return err
}

// SeesUnknownNode reports whether gossip has a member whose Node is new, or has registered again, but has not reached
// SetNodes.
func (c *Claims) SeesUnknownNode() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now().Sub(c.unknownNodeSeenAt) < unknownNodeRetention
}

// ReportAddressConflict records that gossip reported a live member at a second address.
func (c *Claims) ReportAddressConflict(name string) {
	r := claim.Rejection{Node: name, Cause: claim.AddressConflict, Detail: "it gossips from two addresses: its address changed, or two nodes have the same name"}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.Reject(r)
	c.recordRejection(r)
}

// SetNodes updates the store with the current list of Nodes, and returns the verified claim of each node that has one.
func (c *Claims) SetNodes(nodes []overlay.Node) []claim.Claim {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodeCount = len(nodes)
	before := c.store.Revision()
	for _, r := range c.store.SetNodes(overlay.ClaimNodes(nodes)) {
		c.recordRejection(r)
	}
	if c.store.Revision() != before {
		c.unknownNodeSeenAt = time.Time{}
		c.changed.Notify() // the validation of pod CIDRs and node IPs depends on the claims, and must run again
	}
	return c.store.Claims()
}

// DisablePinning disables signing key pinning, so that the key in each Node's annotation is always used.
func (c *Claims) DisablePinning() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.DisablePinning()
}

// withEndpointIPs returns a copy of nodes in which EndpointIPs lists the endpoint IPs in each node's claim.
func (c *Claims) withEndpointIPs(nodes []overlay.Node) []overlay.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return overlay.WithEndpointIPs(nodes, c.store)
}

// SetAcceptedKeys sets the new signing keys that administrators have accepted, by node name.
func (c *Claims) SetAcceptedKeys(all map[string]claim.Acceptance) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.SetAcceptedKeys(all)
	c.changed.Notify()
}

// withVerifiedClaims returns nodes with the annotated signing keys and claims replaced by the verified ones.
func (c *Claims) withVerifiedClaims(nodes []overlay.Node) []overlay.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return overlay.WithVerifiedClaims(nodes, c.store)
}

// Rejected returns the counts of rejected claims, by node and cause.
func (c *Claims) Rejected() []claim.RejectionCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.store.Rejected()
}

// recordRejection records the time of a rejection for Problems, and logs the rejection.
func (c *Claims) recordRejection(r claim.Rejection) {
	now, key := c.now(), claim.Rejection{Node: r.Node, Cause: r.Cause}
	if !r.Cause.Stale() {
		c.lastRejected[key] = now
	}
	if r.Cause == claim.UnknownNode {
		key.Node = "" // the sender chooses the name, so all unknown names share one rate limit
	}
	if last, ok := c.lastLogged[key]; ok && now.Sub(last) < rejectionLogInterval {
		return
	}
	if len(c.lastLogged) >= maxLoggedRejections {
		clear(c.lastLogged)
	}
	c.lastLogged[key] = now
	level := slog.LevelWarn
	if r.Cause.Stale() {
		level = slog.LevelInfo
	}
	c.log.Log(context.Background(), level, "claim rejected", "member", r.Node, "cause", r.Cause, "reason", r.Detail)
}
