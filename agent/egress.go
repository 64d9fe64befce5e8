package agent

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/egress"
	egresscontroller "github.com/kithnet/kith/policy/egress/controller"
	egresskube "github.com/kithnet/kith/policy/egress/kube"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/reset"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
	"github.com/kithnet/kith/policy/why/hosttrace"
)

// egressComponent applies the cluster's EgressGateways.
type egressComponent struct {
	*environment
	egressDeps

	watch      *egresskube.Watch
	controller *egresscontroller.Controller
}

// egressDeps is what egressComponent needs from the rest of the agent.
type egressDeps struct {
	enforcer       *enforce.Enforcer
	conntrack      kernel.Table
	nodeWatch      *overlaykube.Nodes
	validatedNodes *engine.Nodes
	clusterRanges  func() []netip.Prefix
	probes         func() []path.Path
	attachments    func() []cni.Attachment
	resetEnds      func(reset.Cause, []reset.End)
	propagateNodes func()
	reportChanged  func()
	sendToNode     func(node string, message []byte)
}

// newEgressComponent prepares the watch and the controller. It must run before the nftables table is written.
func newEgressComponent(env *environment, api apiClients) (ec *egressComponent, err error) {
	ec = &egressComponent{environment: env}
	inherited, err := inheritedGatewayPods()
	if err != nil {
		return nil, err
	}
	ec.watch = egresskube.NewWatch(api.dynamic, api.metadata, ec.onObjectsChanged)
	ec.watch.InUse = func() bool {
		return inherited != nil || !ec.nodeWatch.HasSynced() || slices.ContainsFunc(ec.nodeWatch.List(), func(n overlay.Node) bool { return n.EgressAddresses != "" })
	}
	ec.controller = egresscontroller.New(egresscontroller.Options{
		Log: env.log, Node: env.node, InheritedPods: inherited, NoMasquerade: env.noMasquerade(), InterfaceIPs: interfaceAddresses,
		ListEgressGateways: func() ([]egress.EgressGateway, bool) { return ec.watch.List(), ec.enforcer.HasSynced() },
		Nodes:              func() []overlay.Node { return ec.validatedNodes.List() },
		ClusterRanges:      func() []netip.Prefix { return ec.clusterRanges() },
		RequestReconcile:   func() { ec.nodeWatch.Touch() },
		// The process ID serves as a constant ICMP ID, so that all pings of a gateway share one conntrack entry.
		Ping:           func(ctx context.Context, to netip.Addr) error { return hosttrace.Ping(ctx, to, uint16(os.Getpid())) },
		Probes:         func() []path.Path { return ec.probes() },
		CommittedState: ec.committedState, DeleteConnections: ec.deleteConnections,
		Connect: connectFrom, FindMisroutedDestinations: misroutedFrom,
		QueryFailures: func(gateway string) { ec.sendToNode(gateway, peermessage.EgressQuery.Encode(nil)) },
	})
	return ec, nil
}

// inheritedGatewayPods returns the IPs of the pods that EgressGateways select in the table that the previous agent left
// in the kernel. It returns nil if that table has no sets for EgressGateways.
func inheritedGatewayPods() (pods map[netip.Addr]bool, err error) {
	err = withKernelTable(func(t sim.Table) error {
		if _, exists := t.Set(ruleset.SetGatewayPods4); exists {
			pods = map[netip.Addr]bool{}
		}
		return nil
	})
	if err != nil || pods == nil {
		return nil, err
	}
	selected, err := nft.ReadSetIPs([]string{ruleset.SetGatewayPods4, ruleset.SetGatewayPods6})
	for addr := range selected {
		pods[addr] = true
	}
	return pods, err
}

// onObjectsChanged handles a change of the EgressGateways. It must queue the new rules before it returns, because a
// starting pod assumes that they are queued once the watch has caught up.
func (ec *egressComponent) onObjectsChanged() {
	if ec.nodeWatch.HasSynced() {
		ec.propagateNodes()
	}
	ec.controller.ObjectsChanged()
}

func (ec *egressComponent) committedState(ctx context.Context, known uint64) (state egress.State, version uint64, ok bool) {
	err := ec.enforcer.Query(ctx, func(c *compile.Compiler) {
		if ok = ec.enforcer.Status().Enforcing; ok {
			state, version = c.EgressState(known)
		}
	})
	return state, version, ok && err == nil
}

// deleteConnections deletes the matching conntrack entries, and resets the TCP connections among them. An end that only
// reads would otherwise wait forever. The local pods' ends are reset whatever connections.resetAfter says.
func (ec *egressComponent) deleteConnections(match func(egress.Connection) bool) error {
	pods := ec.attachments()
	isLocalPod := func(a netip.Addr) bool {
		return slices.ContainsFunc(pods, func(p cni.Attachment) bool { return slices.Contains(p.Addresses, a) })
	}
	var clients, servers []reset.End
	err := ec.conntrack.DeleteMatching(func(c conntrack.Connection) bool {
		if !match(egress.Connection{Client: c.ClientIP, Server: c.ServerIP, Source: c.TranslatedSource, ClientPort: c.Client.Port(), ServerPort: c.Dialed.Port()}) {
			return false
		}
		for _, e := range reset.WaitingEnds(c) {
			switch {
			case e.IsClient && isLocalPod(c.ClientIP) && len(clients) <= resetcontroller.MaxEnds:
				clients = append(clients, e)
			case !e.IsClient && ec.resetsConnections() && len(servers) <= resetcontroller.MaxEnds:
				servers = append(servers, e)
			}
		}
		return true
	})
	ec.resetEnds(reset.GatewayChanged, append(clients, servers...))
	return err
}

// onPeerMessage handles the messages EgressQuery and EgressFailures.
func (ec *egressComponent) onPeerMessage(from string, kind peermessage.Kind, body []byte) {
	if kind == peermessage.EgressFailures {
		ec.controller.ReceiveFailures(from, egress.Failures(body))
	} else if _, known := ec.controller.Addresses(); known {
		ec.sendToNode(from, peermessage.EgressFailures.Encode([]byte(ec.controller.Failures())))
	}
}

func connectFrom(ctx context.Context, from netip.Addr, to netip.AddrPort) error {
	conn, err := new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPortFrom(from, 0), to)
	if err != nil {
		return err
	}
	return conn.Close()
}

// misroutedFrom compares the routes of an egress address with those of the node's mesh IP, which is in a pod CIDR.
func misroutedFrom(source netip.Addr, podCIDRs []netip.Prefix) ([]netip.Prefix, error) {
	var likePod netip.Addr
	for _, addr := range overlay.MeshAddresses(podCIDRs) {
		if addr.Is4() == source.Is4() {
			likePod = addr
		}
	}
	return netwalk.RoutedDifferently(source, likePod, egress.InternalRanges(nil))
}

// watchRoutes notifies the controller when a route or a routing rule changes.
func (ec *egressComponent) watchRoutes(ctx context.Context) error {
	groups := []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE}
	return watchRtnetlink(ctx, groups, func(linkwatch.Message) bool { return true }, ec.controller.RoutesChanged)
}

// gatewayUse returns how traffic from a pod to a destination leaves, or nil if no EgressGateway applies to it.
func (ec *egressComponent) gatewayUse(ctx context.Context, pod, destination netip.Addr) (*agentapi.EgressPath, error) {
	var o egress.EgressGateway
	var selected bool
	if err := ec.enforcer.Query(ctx, func(c *compile.Compiler) { o, selected = c.EgressObjectFor(pod, destination) }); err != nil || !selected {
		return nil, err
	}
	return new(ec.controller.UseOf(o, pod, destination)), nil
}

// tasks returns the component's long-lived tasks, by name.
func (ec *egressComponent) tasks() map[string]task.Func {
	all := map[string]task.Func{
		"watch egress gateways":    ec.watch.Run,
		"watch egress routes":      ec.watchRoutes,
		"publish egress addresses": ec.publishAddresses,
		"report egress gateways": func(ctx context.Context) error {
			return task.OnEach(ctx, ec.controller.StatusChanged.Subscribe(), ec.reportChanged)
		},
	}
	maps.Copy(all, ec.controller.Tasks())
	return all
}

// publishAddresses keeps the gateway's annotations current on the local Node, even if the Node is recreated.
func (ec *egressComponent) publishAddresses(ctx context.Context) error {
	changed, nodes := ec.controller.StatusChanged.Subscribe(), ec.nodeWatch.Changed()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-nodes:
		}
		addresses, known := ec.controller.Addresses()
		if _, exists := ec.validatedNodes.Get(ec.node); !known || !exists {
			continue
		}
		if err := cmp.Or(ec.nodeWatch.PublishEgressFailures(ctx, string(ec.controller.Failures())), ec.nodeWatch.PublishEgressAddresses(ctx, addresses)); err != nil {
			return task.IgnoreCanceled(ctx, err)
		}
	}
}

func (ec *egressComponent) problems() []agentapi.Problem {
	all := ec.controller.Problems()
	if err := ec.watch.Forbidden(); err != nil {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeEgressGatewaysUnreadable, Detail: err.Error()}))
	}
	return all
}
