// Package controller runs the node firewall on one node.
//
// Input: NodeFirewalls, Nodes, the API server's endpoints, and logged packets. Output: the firewall's table and its
// reopen timer, flow records, the node's status, and the NodeFirewalls' conditions.
//
// Invariants:
//   - Until the NodeFirewalls and Nodes are known, the table found at startup is preserved.
//   - The reopen timer is extended only after a new connection to the API server, and only while the table can be written.
//   - Without a NodeFirewall, the controller runs no timer and reads no Nodes.
//
// Out of scope: verdicts and rules (policy/nodefirewall), and I/O (kernel, kube).
package controller

import (
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/ruleset"
)

// Table is the firewall's nftables table. kernel.Table documents the methods.
type Table interface {
	Read(context.Context) (ruleset.Ruleset, error)
	Sync(context.Context, ruleset.Ruleset) (differed bool, err error)
	ExtendReopenTimer(ctx context.Context, until time.Time) (time.Time, error)
	Counts() (map[nodefirewall.Denial]uint64, error)
	Accepts(nodefirewall.Connection) (bool, error)
}

// Options holds the configuration and dependencies of a Controller.
type Options struct {
	Log           *slog.Logger
	Node          string
	WireGuardPort uint16
	ReopenAfter   time.Duration

	Table         Table
	TableModified <-chan struct{}
	Logging       func() nodefirewall.Logging

	// ListFirewalls returns all NodeFirewalls, and whether they are known. ForbiddenError returns an error if RBAC
	// hides them.
	ListFirewalls  func() ([]nodefirewall.NodeFirewall, bool)
	ForbiddenError func() error
	// Nodes returns all validated nodes. Labels whose keys are not in labelKeys may be omitted. It returns nil until
	// the Nodes and the API server's endpoints are known.
	Nodes     func(labelKeys []string) []overlay.Node
	APIServer func() []netip.AddrPort
	// LiveNodes names the nodes whose agents respond. LiveNodesChanged fires when its result may have changed.
	LiveNodes        func() []string
	LiveNodesChanged <-chan struct{}
	// CheckAPIServer reads NodeFirewalls over a new connection.
	CheckAPIServer func(context.Context) error

	// CompileBootScript makes BootScript return rules.
	CompileBootScript bool
	// WasInUse, if set, reports whether a NodeFirewall selected the node before the agent started.
	WasInUse func() bool
}

// Controller keeps the node's table up to date.
type Controller struct {
	Options
	// InputChanged must be notified when the NodeFirewalls, the nodes or the API server's endpoints have changed.
	InputChanged task.Signal
	// StatusChanged is notified when the result of Starting or Report may have changed.
	StatusChanged task.Signal
	// Proofs must run for the other nodes' secondary addresses to be admitted.
	Proofs AddressProofs

	// reconciling is held during a reconciliation, and guards the next two fields.
	reconciling sync.Mutex
	self        *overlay.Node    // outlives a deleted Node, whose host still needs its firewall
	want        *ruleset.Ruleset // nil until the table has been read or compiled

	mu      sync.Mutex
	current state
	renewal renewalState
}

// state is the result of the last reconciliation.
type state struct {
	known               bool                        // the rules come from the API server's NodeFirewalls
	all, selected       []nodefirewall.NodeFirewall // in the cluster, and for this node
	unusedNames         []string                    // the NodeFirewalls that select no node
	nodesAtAddressLimit []string                    // the other nodes that may have more secondary addresses than they publish
	network             nodefirewall.Network
	nextTransition      time.Time
	bootScript          string
	hasTable            bool
	reopenTime          time.Time
	lastDrift           time.Time
	err                 error // of writing the table
}

func (c *Controller) state() (state, renewalState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current, c.renewal
}

// settledState returns the state after any running reconciliation has finished. That reconciliation's rules may already
// be in the kernel.
func (c *Controller) settledState() state {
	c.reconciling.Lock()
	defer c.reconciling.Unlock()
	s, _ := c.state()
	return s
}

// needsReopenTimer reports whether the management ports are restricted now, or will be without any change of a
// NodeFirewall.
func (s state) needsReopenTimer(now time.Time) bool {
	return slices.ContainsFunc(append(nodefirewall.Transitions(s.selected, now), now), func(t time.Time) bool {
		return nodefirewall.Enforced(s.selected, s.network, t).Restricted
	})
}

// Run reconciles the table until ctx is canceled.
func (c *Controller) Run(ctx context.Context) error {
	if inherited, err := c.Table.Read(ctx); err == nil {
		c.Proofs.inherit(inherited)
	}
	var backoff task.Backoff
	for changed, modified := c.InputChanged.Subscribe(), false; ctx.Err() == nil; {
		c.reconciling.Lock()
		s, renewal := c.state()
		before := s
		recompiled := c.readInput(&s, renewal.unresponsiveNodes)
		if recompiled || modified || s.err != nil || c.want == nil {
			var differed bool
			if differed, s.err = c.writeTable(ctx); differed && modified && !recompiled && before.err == nil {
				c.Log.Warn("another process modified the firewall's table; repairing it", "table", "inet "+nodefirewall.Table)
				s.lastDrift = time.Now()
			}
			s.hasTable = c.want != nil && len(c.want.Chains) > 0
		}
		if !s.needsReopenTimer(time.Now()) {
			renewal.until = time.Time{}
		}
		if s.err == nil {
			s.reopenTime, s.err = c.Table.ExtendReopenTimer(ctx, renewal.until)
		}
		c.publish(before, s)
		c.reconciling.Unlock()

		var retry, transition <-chan time.Time
		if s.err == nil {
			backoff.Reset()
		} else {
			retry = time.After(backoff.Next())
		}
		if !s.nextTransition.IsZero() {
			transition = time.After(time.Until(s.nextTransition))
		}
		modified = false
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		case <-transition:
		case <-c.TableModified:
			modified = true
		}
	}
	return nil
}

func (c *Controller) publish(before, s state) {
	c.mu.Lock()
	c.current = s
	c.mu.Unlock()
	if s.err != nil && before.err == nil {
		c.Log.Warn("failed to write the node firewall; retrying", "error", s.err)
	}
	if !before.known || before.err != nil || len(before.all)+len(s.all) > 0 {
		c.StatusChanged.Notify()
	}
}

// readInput updates s from the NodeFirewalls and the nodes. If the rules may have changed, it recompiles c.want and
// returns true.
func (c *Controller) readInput(s *state, unresponsive []string) bool {
	all, known := c.ListFirewalls()
	if !known {
		return false
	}
	before, now := *s, time.Now()
	if len(all) == 0 {
		*s = state{err: s.err}
		c.Proofs.setClaims(nil)
	} else if !c.selectFirewalls(s, all, unresponsive) {
		return false
	}
	if before.known && len(before.selected) == 0 && len(s.selected) > 0 {
		s.network.ProvedAddresses = c.Proofs.await() // so that the node's first rules cut no connection of another node
	}
	s.known, s.nextTransition = true, time.Time{}
	if times := nodefirewall.Transitions(s.selected, now); len(times) > 0 {
		s.nextTransition = times[0]
	}
	// The NodeFirewalls are compared in full, because a generation can repeat with other rules after an etcd restore.
	if before.known && reflect.DeepEqual(before.selected, s.selected) &&
		before.nextTransition.Equal(s.nextTransition) && reflect.DeepEqual(before.network, s.network) {
		return false
	}
	if c.want, s.bootScript = new(ruleset.Ruleset), ""; len(s.selected) > 0 {
		in := nodefirewall.Input{Firewalls: s.selected, Network: s.network, Logging: c.Logging(), Now: now}
		if *c.want = nodefirewall.Compile(in); c.CompileBootScript {
			s.bootScript = nodefirewall.BootScript(in, c.ReopenAfter)
		}
	}
	return true
}

// selectFirewalls matches the NodeFirewalls with the nodes. It returns false, and leaves s unchanged, if this node is
// unknown.
func (c *Controller) selectFirewalls(s *state, all []nodefirewall.NodeFirewall, unresponsive []string) bool {
	nodes, used := c.Nodes(nodefirewall.LabelKeys(all)), map[string]bool{}
	for _, n := range nodes {
		if n.Name == c.Node {
			c.self = &n
		}
		for _, o := range nodefirewall.Select(all, n.Labels) {
			used[o.Name] = true
		}
	}
	if c.self == nil {
		return false
	}
	s.all, s.selected, s.nodesAtAddressLimit = all, nodefirewall.Select(all, c.self.Labels), nil
	for _, n := range nodes {
		if len(s.selected) > 0 && n.Name != c.Node && len(n.SecondaryIPs) >= overlay.MaxSecondaryAddresses {
			s.nodesAtAddressLimit = append(s.nodesAtAddressLimit, n.Name)
		}
	}
	s.unusedNames = slices.DeleteFunc(nodefirewall.Names(all), func(name string) bool { return used[name] })
	if len(s.selected) > 0 {
		c.Proofs.setClaims(nodefirewall.AddressClaims(*c.self, nodes))
	} else {
		c.Proofs.setClaims(nil)
	}
	s.network = c.network(*c.self, nodes, unresponsive)
	return true
}

func (c *Controller) network(self overlay.Node, nodes []overlay.Node, unresponsive []string) nodefirewall.Network {
	n := nodefirewall.NewNetwork(self, nodes, c.APIServer(), unresponsive)
	n.WireGuardPort = c.WireGuardPort
	n.ProvedAddresses, _ = c.Proofs.proved()
	return n
}

func (c *Controller) writeTable(ctx context.Context) (differed bool, err error) {
	if c.want != nil {
		return c.Table.Sync(ctx, *c.want)
	}
	inherited, err := c.Table.Read(ctx)
	if err == nil {
		c.want = &inherited
	}
	return false, err
}

// AwaitAnyFirewall blocks until the cluster has a NodeFirewall, or ctx is canceled.
func (c *Controller) AwaitAnyFirewall(ctx context.Context) {
	c.awaitObjectCount(ctx, func(n int) bool { return n > 0 })
}

// AwaitNoFirewall blocks until the cluster has no NodeFirewall, or ctx is canceled.
func (c *Controller) AwaitNoFirewall(ctx context.Context) {
	c.awaitObjectCount(ctx, func(n int) bool { return n == 0 })
}

func (c *Controller) awaitObjectCount(ctx context.Context, done func(int) bool) {
	changed := c.InputChanged.Subscribe()
	defer c.InputChanged.Unsubscribe(changed)
	for all, _ := c.ListFirewalls(); !done(len(all)) && ctx.Err() == nil; all, _ = c.ListFirewalls() {
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// Filter returns the enforced NodeFirewalls with the current network. The network is set even if no NodeFirewall
// selects this node.
func (c *Controller) Filter() nodefirewall.Filter {
	s, _ := c.state()
	return nodefirewall.Enforced(s.selected, c.network(overlay.Node{}, c.Nodes(nil), nil), time.Now())
}
