package engine

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/task"
)

// Claims lets gossip and the Engine share one store of claims, and logs what it rejects: each cause under each name once in a
// while, whatever others send.
type Claims struct {
	log     *slog.Logger
	changed task.Signal
	now     func() time.Time

	mu     sync.Mutex
	store  *claim.Store
	logged map[claim.Rejection]time.Time // without details
}

const (
	logEvery  = time.Minute
	maxLogged = 4096
)

// NewClaims returns an empty store. A claim names addresses, at which gossip comes from gossipPort.
func NewClaims(log *slog.Logger, gossipPort uint16) *Claims {
	return &Claims{
		log: log, now: time.Now,
		store: claim.NewStore(gossipPort), logged: map[claim.Rejection]time.Time{},
	}
}

// Changed returns a new subscription to changes of claims.
func (c *Claims) Changed() <-chan struct{} { return c.changed.Subscribe() }

// Verify judges what gossip brings.
func (c *Claims) Verify(h claim.Heard) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.store.Revision()
	err := c.store.Verify(h, c.now())
	if c.store.Revision() != before {
		c.changed.Notify()
	}
	var r claim.Rejection
	if errors.As(err, &r) {
		c.logRejection(r)
	}
	return err
}

// Conflict counts a member that is alive at one address and heard of at another.
func (c *Claims) Conflict(name string) {
	r := claim.Rejection{Node: name, Cause: claim.AddressConflict, Detail: "it gossips from two addresses: its address changed, or two nodes have the same name"}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.Reject(r)
	c.logRejection(r)
}

// SetNodes takes the list of all nodes, and returns every node's claim.
func (c *Claims) SetNodes(nodes []overlay.Node) []claim.Claim {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.store.Revision()
	for _, r := range c.store.SetNodes(overlay.Claimants(nodes)) {
		c.logRejection(r)
	}
	if c.store.Revision() != before {
		c.changed.Notify() // grants depend on claims
	}
	return c.store.Claims()
}

// FollowKeys lets each node's signing key change with its Node object.
func (c *Claims) FollowKeys() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.FollowKeys()
}

// Reached returns the nodes with where their claims say that others reach them.
func (c *Claims) Reached(nodes []overlay.Node) []overlay.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return overlay.Reached(nodes, c.store)
}

// Accept takes which nodes may change to which signing keys.
func (c *Claims) Accept(all map[string]claim.Acceptance) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store.Accept(all)
	c.changed.Notify()
}

// Problems says which nodes' signing keys have changed without anybody's word, and what to do.
func (c *Claims) Problems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	for _, change := range c.store.KeyChanges() {
		out = append(out, changeProblem(change).String())
	}
	return out
}

// Published returns the nodes with the claims that hold.
func (c *Claims) Published(nodes []overlay.Node) []overlay.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return overlay.Published(nodes, c.store)
}

// Rejected returns what was rejected, by node and cause.
func (c *Claims) Rejected() []claim.Rejections {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.store.Rejected()
}

func (c *Claims) logRejection(r claim.Rejection) {
	now, key := c.now(), claim.Rejection{Node: r.Node, Cause: r.Cause}
	if r.Cause == claim.UnknownNode {
		key.Node = "" // anybody can make up names
	}
	if last, ok := c.logged[key]; ok && now.Sub(last) < logEvery {
		return
	}
	if len(c.logged) >= maxLogged {
		clear(c.logged)
	}
	c.logged[key] = now
	level := slog.LevelWarn
	if r.Cause.Stale() {
		level = slog.LevelInfo
	}
	c.log.Log(context.Background(), level, "claim rejected", "member", r.Node, "cause", r.Cause, "reason", r.Detail)
}
