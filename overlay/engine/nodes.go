package engine

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
)

// NodeWatch follows the API server's Nodes. None is granted anything yet.
type NodeWatch interface {
	List() []overlay.Node
	HasSynced() bool
	WaitSynced(context.Context) error
	Changed() <-chan struct{}
	// Touch makes Changed receive, for who learns that the same Nodes now mean something else.
	Touch()
}

// Nodes are those that the API server lists or, as long as it has not answered since this agent started, those that were cached:
// with what they are granted, never with what they ask for.
type Nodes struct {
	watch  NodeWatch
	cached []overlay.Node
	bounds func() overlay.Bounds
	claims *Claims
	// These subscriptions invalidate granted. They precede all others, so whoever is woken by a change gets new grants.
	nodesChanged, claimsChanged <-chan struct{}

	mu       sync.Mutex
	granted  overlay.Grants           // at the last look
	basis    *grantBasis              // of granted; nil before the first look
	problems map[overlay.Problem]bool // that News has returned
}

// grantBasis is the input of a grant that has no change signal.
type grantBasis struct {
	synced bool
	bounds overlay.Bounds
}

// NewNodes begins with the cached nodes, as they were granted.
func NewNodes(watch NodeWatch, cached []overlay.Node, bounds func() overlay.Bounds, claims *Claims) *Nodes {
	return &Nodes{
		watch: watch, cached: cached, bounds: bounds, claims: claims, granted: overlay.Grants{Nodes: cached},
		nodesChanged: watch.Changed(), claimsChanged: claims.Changed(),
	}
}

// List returns all nodes, with their grants.
func (n *Nodes) List() []overlay.Node { return n.Grants().Nodes }

// Get returns the node of a name, if there is one.
func (n *Nodes) Get(name string) (overlay.Node, bool) {
	nodes := n.List()
	i := slices.IndexFunc(nodes, func(node overlay.Node) bool { return node.Name == name })
	if i < 0 {
		return overlay.Node{}, false
	}
	return nodes[i], true
}

// Grants returns all nodes with what they are granted, and what was refused. Their claims are verified first: what was granted
// once stays, so that at no look may a CIDR be granted that covers where another node is.
func (n *Nodes) Grants() overlay.Grants {
	n.mu.Lock()
	defer n.mu.Unlock()
	basis := &grantBasis{n.watch.HasSynced(), n.bounds()}
	if nodes, claims := received(n.nodesChanged), received(n.claimsChanged); nodes || claims || !reflect.DeepEqual(basis, n.basis) {
		n.grant(basis)
	}
	return overlay.Grants{Nodes: slices.Clone(n.granted.Nodes), Problems: slices.Clone(n.granted.Problems)}
}

func (n *Nodes) grant(basis *grantBasis) {
	nodes := n.cached
	if basis.synced {
		nodes = n.watch.List()
		n.claims.SetNodes(nodes)
	}
	n.granted, n.basis = overlay.Grant(basis.bounds, n.claims.Reached(nodes), n.granted.Nodes), basis
}

func received(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}

// News returns what was refused and was not at the last call.
func (n *Nodes) News() []overlay.Problem {
	problems := n.Grants().Problems
	n.mu.Lock()
	defer n.mu.Unlock()
	now := make(map[overlay.Problem]bool, len(problems))
	var news []overlay.Problem
	for _, p := range problems {
		if now[p] = true; !n.problems[p] {
			news = append(news, p)
		}
	}
	n.problems = now
	return news
}

// Changed receives after List has changed.
func (n *Nodes) Changed() <-chan struct{} { return n.watch.Changed() }

// HasSynced reports whether the API server has answered since this agent started.
func (n *Nodes) HasSynced() bool { return n.watch.HasSynced() }

// answerLimit is how long an agent with a cache waits for the API server.
const answerLimit = 5 * time.Second

// Wait returns when nodes are known.
func (n *Nodes) Wait(ctx context.Context) error {
	if len(n.cached) == 0 {
		return n.watch.WaitSynced(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	if err := n.watch.WaitSynced(limited); err != nil {
		return ctx.Err()
	}
	return nil
}
