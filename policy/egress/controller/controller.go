// Package controller applies the cluster's EgressGateways to this node.
//
// Input: the objects, the Nodes, local addresses, pings of the gateways, and the state that the enforcer has committed.
// Output: the input of the nftables rules (Controller.Rules) and of the mesh (Controller.Routes), deletions of
// conntrack entries, the node's annotation, its status, and the objects' conditions.
//
// Invariants:
//   - Until the objects are listed, the routes in the kernel stay as they are.
//   - A restart does not change the selected gateways.
//   - The node advertises an address, and reports an object as applied, only after the kernel has its rules.
//   - Without an object, nothing is pinged, listed or written.
//
// Out of scope: the decisions themselves (policy/egress).
package controller

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/policy/egress"
)

// Options holds the dependencies of a Controller.
type Options struct {
	Log  *slog.Logger
	Node string
	// ListEgressGateways returns the resolved objects, and whether they and the Nodes have been listed.
	ListEgressGateways func() ([]egress.EgressGateway, bool)
	Nodes              func() []overlay.Node
	// ClusterRanges returns the cluster's addresses that do not belong to a Node: those of Services and the API server.
	ClusterRanges func() []netip.Prefix
	// InterfaceIPs returns the IPs of the node's interfaces.
	InterfaceIPs func() ([]netip.Addr, error)
	// RequestReconcile makes the agent call Rules and Routes again. It must not block.
	RequestReconcile func()
	// Ping returns nil if a mesh IP responds before ctx is done. Probes returns the state of the tunnel probes.
	Ping   func(context.Context, netip.Addr) error
	Probes func() []path.Path
	// CommittedState is Compiler.EgressState for the rules in the kernel. ok is false until the enforcer has written them.
	CommittedState func(ctx context.Context, known uint64) (state egress.State, version uint64, ok bool)
	// Connect opens and closes a TCP connection from a local IP.
	Connect func(ctx context.Context, from netip.Addr, to netip.AddrPort) error
	// QueryFailures asks a gateway's agent for its Failures through the tunnel. Any response goes to ReceiveFailures.
	QueryFailures func(gateway string)
	// FindMisroutedDestinations returns the value of Rules.MisroutedDestinations for one address, given the node's pod
	// CIDRs.
	FindMisroutedDestinations func(source netip.Addr, podCIDRs []netip.Prefix) ([]netip.Prefix, error)
	// DeleteConnections deletes the conntrack entries that match, and resets the local pods' TCP connections among
	// them.
	DeleteConnections func(match func(egress.Connection) bool) error
	NoMasquerade      []netip.Prefix
	// InheritedPods are the selected pod IPs in the previous agent's table. It is nil if that table had no
	// EgressGateway.
	InheritedPods map[netip.Addr]bool
}

// Controller selects this node's gateways and keeps the kernel's state consistent with them. Its methods may be called
// concurrently.
type Controller struct {
	Options
	// StatusChanged is notified when the result of Report, Addresses or Failures changes.
	StatusChanged task.Signal

	started            time.Time
	objectsChanged     task.Signal
	kernelChanged      task.Signal // the rules or the routes may have changed
	connectionsChanged task.Signal // conntrack entries may have become stale

	mu         sync.Mutex
	interfaces []netip.Addr // nil if they must be listed again
	liveness   map[string]*egress.Liveness
	// selected is the last result of egress.Select, or nil before the first call. installed is the last result whose
	// routes are in the kernel.
	selected, installed map[string]string
	selectedAt          map[string]time.Time // when an object got its first gateway; absent if it was inherited
	switches            map[string]uint64
	kernelRoutes        map[string][]netip.Prefix
	routesChanged       bool // since the last RoutesInstalled
	committed           *egress.State
	former              []egress.State // replaced values of committed that no conntrack check has seen, with local pods only
	paths               map[string]egress.Path
	report              *string
	outages             []egress.Outage
	// checkedPaths has each object's gateway with its boot ID and addresses, as of the last conntrack check.
	checkedPaths map[string]egress.Path
	// beforeSwitch is the value of ConnectionCheck.BeforeSwitch for the next check.
	beforeSwitch map[egress.Connection]bool

	probes    map[string]*egress.ProbeState // by the name of a served object
	misrouted map[netip.Addr][]netip.Prefix // the results of Options.FindMisroutedDestinations since the routes last changed

	round     int                         // counts the rounds of pings
	heldSince map[string]int              // the round in which a group's switch was first postponed
	responses map[string]failuresResponse // by gateway
}

// New returns a Controller. Its Tasks must run for it to work.
func New(o Options) *Controller {
	return &Controller{
		Options: o, started: time.Now(), liveness: map[string]*egress.Liveness{},
		selectedAt: map[string]time.Time{}, switches: map[string]uint64{}, responses: map[string]failuresResponse{},
	}
}

// Tasks returns the controller's long-lived tasks, by name.
func (c *Controller) Tasks() map[string]task.Func {
	return map[string]task.Func{
		"ping egress gateways": c.pingGateways, "follow egress rules": c.followKernel, "delete stale egress connections": c.deleteStaleConnections,
		"probe egress uplinks": c.probeUplinks,
	}
}

// ObjectsChanged must be called after the result of Options.ListEgressGateways has changed.
func (c *Controller) ObjectsChanged() { c.objectsChanged.Notify(); c.RequestReconcile() }

// RulesWritten must be called after each write of the nftables table. It does not block.
func (c *Controller) RulesWritten() { c.kernelChanged.Notify() }

// InterfacesChanged must be called when the result of Options.InterfaceIPs may have changed.
func (c *Controller) InterfacesChanged() {
	objects, _ := c.ListEgressGateways()
	c.mu.Lock()
	defer c.mu.Unlock()
	before := egress.LocalAddresses(objects, c.Node, c.interfaces)
	c.interfaces = nil
	if !slices.Equal(before, c.localAddresses(objects)) {
		c.RequestReconcile()
	}
}

// localAddresses returns the objects' addresses that this node has. The caller holds c.mu.
func (c *Controller) localAddresses(objects []egress.EgressGateway) []netip.Addr {
	if c.interfaces == nil && slices.ContainsFunc(objects, egress.Rules{Node: c.Node}.Serves) {
		var err error
		if c.interfaces, err = c.InterfaceIPs(); err != nil {
			c.Log.Warn("cannot list the node's IPs, so it does not serve as an egress gateway", "error", err)
			time.AfterFunc(time.Second, c.RequestReconcile)
		}
	}
	return egress.LocalAddresses(objects, c.Node, c.interfaces)
}

// Active reports whether the node has or may soon get routes to a gateway.
func (c *Controller) Active() bool {
	objects, synced := c.ListEgressGateways()
	return !synced || len(objects) > 0
}

// Rules returns the input of the nftables rules for the given Nodes.
func (c *Controller) Rules(nodes []overlay.Node) egress.Rules {
	objects, _ := c.ListEgressGateways()
	c.mu.Lock()
	r := egress.Rules{Node: c.Node, Objects: objects, LocalIPs: c.localAddresses(objects), RoutedPrefixes: egress.RoutedRanges(objects, c.kernelRoutes), Mark: overlay.EgressMark}
	r.MisroutedDestinations, r.Outages = c.misroutedFrom(r.LocalIPs, nodes), c.outages
	c.mu.Unlock()
	if len(r.Objects)+len(r.RoutedPrefixes) == 0 {
		return egress.Rules{}
	}
	r.InternalCIDRs = c.internalRanges(nodes)
	return r
}

// internalRanges returns the addresses that are never destinations. It omits node IPs that only the Node's status
// lists, because a kubelet could otherwise exempt any destination.
func (c *Controller) internalRanges(nodes []overlay.Node) []netip.Prefix {
	all := append(c.ClusterRanges(), overlay.RelayRange())
	for _, n := range nodes {
		all = append(all, n.PodCIDRs...)
		for _, addr := range slices.Concat(n.Addresses, n.VerifiedIPs()) {
			all = append(all, netip.PrefixFrom(addr, addr.BitLen()))
		}
	}
	return egress.InternalRanges(all)
}

// settlingTime is how long an object's first gateway may still be replaced by a preferred one. The gateways advertise
// their addresses at about the same time, and the order of spec.nodes must decide, not the order of those updates.
const settlingTime = 10 * time.Second

// Routes selects the gateways, and returns the destinations to route to each. current holds the routes in the kernel.
func (c *Controller) Routes(nodes []overlay.Node, current map[string][]netip.Prefix) map[string][]netip.Prefix {
	routes := c.selectRoutes(nodes, current)
	c.recordConnectionsBeforeSwitch(nodes)
	return routes
}

func (c *Controller) selectRoutes(nodes []overlay.Node, current map[string][]netip.Prefix) map[string][]netip.Prefix {
	objects, synced := c.ListEgressGateways()
	var internal []netip.Prefix
	if len(objects) > 0 {
		internal = c.internalRanges(nodes)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !reflect.DeepEqual(current, c.kernelRoutes) {
		c.kernelRoutes, c.routesChanged = current, true
		c.RequestReconcile() // Rules depends on the kernel's routes
	}
	if !synced {
		return current
	}
	if c.selected == nil {
		c.inheritSelection(objects, current)
	}
	settled := maps.Clone(c.selected)
	maps.DeleteFunc(settled, func(name, _ string) bool { return time.Since(c.selectedAt[name]) < settlingTime })
	c.recordSelection(c.selectWithHoldDown(objects, c.candidates(objects, nodes), settled))
	return egress.Routes(objects, c.selected, internal)
}

// inheritSelection recovers the previous agent's gateways from the routes that it left. A node has no route to itself,
// so an object without a route is assumed to use this node, if it lists this node.
func (c *Controller) inheritSelection(objects []egress.EgressGateway, routes map[string][]netip.Prefix) {
	c.selected = egress.SelectionOf(objects, routes)
	for _, o := range objects {
		if c.selected[o.Name] == "" && c.InheritedPods != nil && slices.Contains(o.Nodes, c.Node) {
			c.selected[o.Name] = c.Node
		}
	}
	c.checkedPaths = gatewaysWithAddresses(c.selected, nil)
}

func (c *Controller) recordSelection(selected map[string]string) {
	for name, gateway := range selected {
		switch before := c.selected[name]; before {
		case gateway:
		case "":
			c.selectedAt[name] = time.Now()
		default:
			c.switches[name]++
			c.Log.Info("switching the egress gateway", "object", name, "from", before, "to", gateway)
		}
	}
	maps.DeleteFunc(c.selectedAt, func(name string, _ time.Time) bool { return selected[name] == "" })
	maps.DeleteFunc(c.switches, func(name string, _ uint64) bool { return selected[name] == "" })
	c.selected = selected
}

// candidates describes the Nodes that the objects list. The caller holds c.mu.
func (c *Controller) candidates(objects []egress.EgressGateway, nodes []overlay.Node) map[string]egress.Candidate {
	all := map[string]egress.Candidate{}
	for _, n := range listedNodes(objects, nodes) {
		candidate := egress.Candidate{Addresses: overlay.ParseEgressAddresses(n.EgressAddresses), NodeIPs: slices.Concat(n.Addresses, n.SecondaryIPs), Failures: egress.Failures(n.EgressFailures)}
		if n.Name == c.Node {
			candidate = egress.Candidate{Health: egress.Up, Addresses: c.localAddresses(objects), Failures: c.failures()}
		} else if l := c.liveness[n.Name]; l != nil {
			candidate.Health = l.Health
		}
		if response, ok := c.responses[n.Name]; ok {
			candidate.Failures = response.failures
		}
		candidate.Cordoned, candidate.BootID = n.Unschedulable, n.BootID
		all[n.Name] = candidate
	}
	return all
}

func listedNodes(objects []egress.EgressGateway, nodes []overlay.Node) []overlay.Node {
	listed := map[string]bool{}
	for _, o := range objects {
		for _, name := range o.Nodes {
			listed[name] = listed[name] || o.Accepted()
		}
	}
	var out []overlay.Node
	for _, n := range nodes {
		if listed[n.Name] {
			out = append(out, n)
		}
	}
	return out
}

// RoutesInstalled must be called when the last result of Routes is in the kernel.
func (c *Controller) RoutesInstalled() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.routesChanged || !maps.Equal(c.installed, c.selected) {
		c.connectionsChanged.Notify()
	}
	c.installed, c.routesChanged = c.selected, false
	c.kernelChanged.Notify()
}

// followKernel keeps the status current with the committed rules and the installed routes, until ctx is canceled.
func (c *Controller) followKernel(ctx context.Context) error {
	changed, known := c.kernelChanged.Subscribe(), uint64(0)
	for loaded := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		if objects, _ := c.ListEgressGateways(); loaded && len(objects) == 0 && len(c.state().Objects) == 0 {
			continue
		}
		state, version, ok := c.CommittedState(ctx, known)
		if !ok {
			continue
		}
		if version != known || !loaded {
			c.setCommitted(state)
		}
		known, loaded = version, true
		c.updatePaths()
	}
}

func (c *Controller) setCommitted(state egress.State) {
	own := c.podCIDRs(c.Nodes())
	c.mu.Lock()
	defer c.mu.Unlock()
	if before := c.committed; before != nil {
		local := egress.State{Rules: before.Rules, SelectedPods: map[netip.Addr][]int{}}
		for pod, objects := range before.SelectedPods {
			if supernet.AnyContains(own, pod) {
				local.SelectedPods[pod] = objects
			}
		}
		c.former = append(c.former, local)
	}
	before, failures := c.committed, c.failures()
	c.committed = &state
	if before == nil || !slices.Equal(before.LocalIPs, state.LocalIPs) {
		c.StatusChanged.Notify()
	}
	c.notifyIfFailuresDiffer(failures)
	c.connectionsChanged.Notify()
}

// state returns the rules in the kernel, or the zero State before the first write.
func (c *Controller) state() egress.State {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.committed == nil {
		return egress.State{}
	}
	return *c.committed
}

// self returns the local node, or the zero Node if it has no Node object.
func (c *Controller) self(nodes []overlay.Node) overlay.Node {
	if i := slices.IndexFunc(nodes, func(n overlay.Node) bool { return n.Name == c.Node }); i >= 0 {
		return nodes[i]
	}
	return overlay.Node{}
}

func (c *Controller) podCIDRs(nodes []overlay.Node) []netip.Prefix { return c.self(nodes).PodCIDRs }
