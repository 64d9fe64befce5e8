package engine

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
)

// NodeWatch watches the API server's Nodes. Their pod CIDRs and addresses are not yet validated by overlay.Grant.
type NodeWatch interface {
	List() []overlay.Node
	HasSynced() bool
	WaitSynced(context.Context) error
	Changed() <-chan struct{}
	// Touch triggers Changed although no Node changed. Callers use it when the Nodes must be validated again, for
	// example against new address ranges.
	Touch()
}

// Nodes lists the cluster's Nodes with only the pod CIDRs and addresses that overlay.Grant has accepted. It uses the
// nodes from the disk cache until the watch has synced.
type Nodes struct {
	watch       NodeWatch
	cachedNodes []overlay.Node
	bounds      func() overlay.PodCIDRBounds
	claims      *Claims
	// nodesChanged and claimsChanged signal that granted is out of date. NewNodes subscribes to them before anything
	// else can, so they are notified first. Any other subscriber that wakes up for the same change and calls List
	// therefore gets a fresh result.
	nodesChanged, claimsChanged <-chan struct{}

	mu      sync.Mutex
	granted overlay.Grants // the last result of overlay.Grant
	// the inputs from which granted was computed; nil until the first computation
	lastInputs       *grantInputs
	reportedProblems map[overlay.Problem]bool // the problems as of the last call to NewProblems
}

// grantInputs holds the inputs of overlay.Grant that have no change notification, so that changes can be detected by
// comparison.
type grantInputs struct {
	synced bool
	bounds overlay.PodCIDRBounds
}

// NewNodes returns a Nodes that starts with the cached nodes, including the pod CIDRs that were accepted for them
// before the restart.
func NewNodes(watch NodeWatch, cached []overlay.Node, bounds func() overlay.PodCIDRBounds, claims *Claims) *Nodes {
	return &Nodes{
		watch: watch, cachedNodes: cached, bounds: bounds, claims: claims, granted: overlay.Grants{Nodes: cached},
		nodesChanged: watch.Changed(), claimsChanged: claims.Changed(),
	}
}

// List returns all nodes with their validated pod CIDRs and addresses.
func (n *Nodes) List() []overlay.Node { return n.Grants().Nodes }

// Get returns the named node and whether it exists.
func (n *Nodes) Get(name string) (overlay.Node, bool) {
	nodes := n.currentGrants().Nodes
	i := slices.IndexFunc(nodes, func(node overlay.Node) bool { return node.Name == name })
	if i < 0 {
		return overlay.Node{}, false
	}
	return nodes[i], true
}

// Grants returns all nodes with their validated pod CIDRs and addresses, and a problem for each rejected CIDR or
// address. It first verifies the nodes' claims (signed endpoint advertisements). An accepted CIDR is not revoked later,
// so the advertised IPs that it must not cover have to be known beforehand.
func (n *Nodes) Grants() overlay.Grants {
	g := n.currentGrants()
	return overlay.Grants{Nodes: slices.Clone(g.Nodes), Problems: slices.Clone(g.Problems)}
}

// currentGrants is like Grants, but its result is shared and must not be modified.
func (n *Nodes) currentGrants() overlay.Grants {
	n.mu.Lock()
	defer n.mu.Unlock()
	inputs := &grantInputs{n.watch.HasSynced(), n.bounds()}
	if nodes, claims := tryReceive(n.nodesChanged), tryReceive(n.claimsChanged); nodes || claims || !reflect.DeepEqual(inputs, n.lastInputs) {
		n.recomputeGrants(inputs)
	}
	return n.granted
}

func (n *Nodes) recomputeGrants(inputs *grantInputs) {
	nodes := n.cachedNodes
	if inputs.synced {
		nodes = n.watch.List()
		n.claims.SetNodes(nodes)
	}
	n.granted, n.lastInputs = overlay.Grant(inputs.bounds, n.claims.withEndpointIPs(nodes), n.granted.Nodes), inputs
}

func tryReceive(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}

// NewProblems returns the validation problems that are new since the previous call.
func (n *Nodes) NewProblems() []overlay.Problem {
	problems := n.currentGrants().Problems
	n.mu.Lock()
	defer n.mu.Unlock()
	currentProblems := make(map[overlay.Problem]bool, len(problems))
	var newProblems []overlay.Problem
	for _, p := range problems {
		if currentProblems[p] = true; !n.reportedProblems[p] {
			newProblems = append(newProblems, p)
		}
	}
	n.reportedProblems = currentProblems
	return newProblems
}

// Changed returns a new subscription that fires when the Nodes change.
func (n *Nodes) Changed() <-chan struct{} { return n.watch.Changed() }

// HasSynced reports whether the watch has received the initial list of Nodes from the API server.
func (n *Nodes) HasSynced() bool { return n.watch.HasSynced() }

// cachedStartTimeout is how long an agent that has a cache waits for the API server at startup.
const cachedStartTimeout = 5 * time.Second

// Wait blocks until the watch has synced. If there are cached nodes, it returns nil after at most cachedStartTimeout.
func (n *Nodes) Wait(ctx context.Context) error {
	if len(n.cachedNodes) == 0 {
		return n.watch.WaitSynced(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, cachedStartTimeout)
	defer cancel()
	if err := n.watch.WaitSynced(limited); err != nil {
		return ctx.Err()
	}
	return nil
}
