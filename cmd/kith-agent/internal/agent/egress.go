package agent

import (
	"bytes"
	"context"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/inspect"
	"github.com/kithnet/kith/internal/egress"
	egresscontroller "github.com/kithnet/kith/internal/egress/controller"
	egresskube "github.com/kithnet/kith/internal/egress/kube"
	"github.com/kithnet/kith/internal/linkwatch"
	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/ruleset/sim"
	"github.com/kithnet/kith/task"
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
	propagateNodes func()
	reportChanged  func()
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
		Log: env.log, Node: env.node, InheritedPods: inherited, NoMasquerade: env.noMasquerade(), Interfaces: interfaceAddresses,
		Objects:       func() ([]egress.Object, bool) { return ec.watch.List(), ec.enforcer.Completed() },
		Nodes:         func() []overlay.Node { return ec.validatedNodes.List() },
		ClusterRanges: func() []netip.Prefix { return ec.clusterRanges() },
		Reconcile:     func() { ec.nodeWatch.Touch() },
		// The process ID serves as a constant ICMP ID, so that all pings of a gateway share one conntrack entry.
		Ping:      func(ctx context.Context, to netip.Addr) error { return inspect.Ping(ctx, to, uint16(os.Getpid())) },
		Probes:    func() []path.Path { return ec.probes() },
		Committed: ec.committedState, DeleteConnections: ec.deleteConnections,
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
	selected, err := nft.Addresses([]string{ruleset.SetGatewayPods4, ruleset.SetGatewayPods6})
	for addr := range selected {
		pods[addr] = true
	}
	return pods, err
}

// interfaceAddresses lists the IPs of the node's interfaces. It skips Kith's own interfaces, and any interface that is
// down or has no carrier.
func interfaceAddresses() ([]netip.Addr, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, err
	}
	usable := map[string]bool{}
	for _, link := range links {
		attrs := link.Attrs()
		usable[attrs.Name] = attrs.RawFlags&unix.IFF_RUNNING != 0 && !strings.HasPrefix(attrs.Name, kithInterfacePrefix)
	}
	placed, err := new(wireguard.Interfaces).Addresses()
	var all []netip.Addr
	for _, p := range placed {
		if usable[p.Interface] {
			all = append(all, p.Addr)
		}
	}
	return all, err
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
	err := ec.enforcer.Ask(ctx, func(c *compile.Compiler) {
		if ok = ec.enforcer.Enforcement().Enforcing; ok {
			state, version = c.EgressState(known)
		}
	})
	return state, version, ok && err == nil
}

func (ec *egressComponent) deleteConnections(match func(egress.Connection) bool) error {
	return ec.conntrack.DeleteMatching(func(c conntrack.Connection) bool {
		return match(egress.Connection{Client: c.Opener, Server: c.Answerer, Source: c.TranslatedSource})
	})
}

// gatewayUse returns how traffic from a pod to a destination leaves, or nil if no EgressGateway applies to it.
func (ec *egressComponent) gatewayUse(ctx context.Context, pod, destination netip.Addr) (*agentapi.GatewayUse, error) {
	var o egress.Object
	var selected bool
	if err := ec.enforcer.Ask(ctx, func(c *compile.Compiler) { o, selected = c.EgressObjectFor(pod, destination) }); err != nil || !selected {
		return nil, err
	}
	return new(ec.controller.Use(o, pod, destination)), nil
}

// tasks returns the component's long-lived tasks, by name.
func (ec *egressComponent) tasks() map[string]task.Func {
	all := map[string]task.Func{
		"watch egress gateways":    ec.watch.Run,
		"watch egress addresses":   ec.watchAddresses,
		"publish egress addresses": ec.publishAddresses,
		"report egress gateways": func(ctx context.Context) error {
			return onEach(ctx, ec.controller.StatusChanged.Subscribe(), ec.reportChanged)
		},
	}
	maps.Copy(all, ec.controller.Tasks())
	return all
}

// onEach calls do whenever signal receives, until ctx is canceled.
func onEach(ctx context.Context, signal <-chan struct{}, do func()) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-signal:
			do()
		}
	}
}

// watchAddresses notifies the controller when an interface goes up or down, or gains or loses an IP.
func (ec *egressComponent) watchAddresses(ctx context.Context) error {
	watcher, err := linkwatch.Open(unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
	if err != nil {
		return err
	}
	ec.controller.InterfacesChanged()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		const scopeOffset = 3 // in struct ifaddrmsg; link scope is ignored, because every pod's veth has such an IP
		return watcher.Run(ctx, func(m linkwatch.Message) bool {
			if m.Header.Type == unix.RTM_NEWLINK || m.Header.Type == unix.RTM_DELLINK {
				return !bytes.Contains(m.Data, []byte(compile.VethPrefix)) // ignore pods' veths, by name
			}
			return len(m.Data) > scopeOffset && m.Data[scopeOffset] != unix.RT_SCOPE_LINK
		})
	})
	g.Go(func() error { return onEach(ctx, watcher.Changed(), ec.controller.InterfacesChanged) })
	return g.Wait()
}

// publishAddresses keeps overlay.EgressAddressesAnnotation current on the local Node, even if the Node is recreated.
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
		if err := ec.nodeWatch.PublishEgressAddresses(ctx, addresses); err != nil {
			return task.IgnoreCanceled(ctx, err)
		}
	}
}

func (ec *egressComponent) diagnostics() []agentapi.Problem {
	all := ec.controller.Diagnostics()
	if err := ec.watch.Forbidden(); err != nil {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeEgressGatewaysUnreadable, Detail: err.Error()}))
	}
	return all
}
