package agent

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/respond"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy/flow/observe"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/nodefirewall"
	firewallcontroller "github.com/kithnet/kith/policy/nodefirewall/controller"
	firewallkernel "github.com/kithnet/kith/policy/nodefirewall/kernel"
	firewallkube "github.com/kithnet/kith/policy/nodefirewall/kube"
)

// nodeFirewallComponent applies the cluster's NodeFirewalls.
type nodeFirewallComponent struct {
	*environment
	nodeFirewallDeps
	dialer     apiDialer
	watch      *firewallkube.Watch
	table      *firewallkernel.Table
	controller *firewallcontroller.Controller
}

// nodeFirewallDeps is what nodeFirewallComponent needs from the rest of the agent.
type nodeFirewallDeps struct {
	nodeWatch      *overlaykube.Nodes
	validatedNodes *engine.Nodes
	apiServerWatch *policykube.APIServerWatch
	liveNodes      func() []string
	meshChanged    <-chan struct{}
	flowObserver   *observe.Observer
	serviceName    func(protocol string, destination netip.AddrPort) string
	reportChanged  func()
	sendToNode     func(node string, message []byte)
}

func newNodeFirewallComponent(env *environment, api apiClients) *nodeFirewallComponent {
	fc := &nodeFirewallComponent{environment: env, dialer: api.dialer, table: firewallkernel.NewTable(), controller: &firewallcontroller.Controller{}}
	fc.watch = firewallkube.NewWatch(api.dynamic, fc.controller.InputChanged.Notify)
	return fc
}

func (fc *nodeFirewallComponent) wire(deps nodeFirewallDeps) {
	fc.nodeFirewallDeps = deps
	fc.controller.Options = firewallcontroller.Options{
		Log: fc.log, Node: fc.node, WireGuardPort: fc.cfg.WireGuard.Port, ReopenAfter: fc.cfg.Policy.ReopenManagementAfter,
		Table: fc.table, TableModified: fc.table.Modified.Subscribe(),
		ListFirewalls: fc.watch.List, ForbiddenError: fc.watch.ForbiddenError,
		// The dialer falls back to the endpoints, so a broken ClusterIP alone does not reopen the management ports.
		CheckAPIServer: func(ctx context.Context) error { return firewallkube.CheckNewConnection(ctx, fc.dialer.DialContext) },
		Nodes:          fc.nodes, LiveNodes: fc.liveNodes, LiveNodesChanged: fc.meshChanged,
		// The firewall admits these endpoints on all ports. A load balancer would pass that access on to its clients.
		APIServer: fc.apiServerWatch.DirectEndpoints,
		Logging: sync.OnceValue(func() nodefirewall.Logging {
			return nodefirewall.Logging{Enabled: fc.flowObserver.IsRecording()}
		}),
	}
	fc.controller.Proofs.SendChallenge = func(to netip.Addr, token []byte) error { return firewallkernel.SendChallenge(fc.node, to, token) }
	fc.controller.Proofs.OnChange, fc.controller.Proofs.Lifetime = fc.controller.InputChanged.Notify, fc.controller.ReopenAfter
}

// respondToChallenges returns the tokens that other nodes send to this node's addresses, which proves that it has them.
// Its sockets are open only while the cluster has a NodeFirewall.
func (fc *nodeFirewallComponent) respondToChallenges(ctx context.Context) error {
	for fc.controller.AwaitAnyFirewall(ctx); ctx.Err() == nil; fc.controller.AwaitAnyFirewall(ctx) {
		inUse, stop := context.WithCancel(ctx)
		go func() { fc.controller.AwaitNoFirewall(inUse); stop() }()
		_, err := task.Retry(inUse, fc.log, "address challenges", func() (struct{}, error) {
			return struct{}{}, firewallkernel.ReceiveChallenges(inUse, func(node string, token []byte) {
				fc.sendToNode(node, peermessage.AddressProof.Encode(token))
			})
		})
		err = task.IgnoreCanceled(inUse, err)
		if stop(); err != nil {
			return err
		}
	}
	return nil
}

// networkIsKnown reports whether the Nodes and the API server's endpoints have been listed. Until then, the nodes come
// from the disk cache, which may lack a new node.
func (fc *nodeFirewallComponent) networkIsKnown() bool {
	return fc.nodeWatch.HasSynced() && fc.apiServerWatch.HasSynced()
}

func (fc *nodeFirewallComponent) nodes(labelKeys []string) []overlay.Node {
	if fc.nodeWatch.UseLabels(labelKeys...); !fc.networkIsKnown() {
		return nil
	}
	return fc.validatedNodes.List()
}

// tasks returns the component's long-lived tasks, by name.
func (fc *nodeFirewallComponent) tasks() map[string]task.Func {
	c := fc.controller
	recorder := &firewallcontroller.Recorder{Controller: c, ReadLog: fc.table.ReadLog, ServiceName: fc.serviceName, Store: fc.flowObserver.AddFirewallRecords}
	return map[string]task.Func{
		"watch node firewalls":       fc.watch.Run,
		"enforce the node firewall":  func(ctx context.Context) error { return errors.Join(c.Run(ctx), fc.table.Close()) },
		"renew the management lease": c.RenewReopenTimer,
		"challenge node addresses":   c.Proofs.Run,
		"prove node addresses":       fc.respondToChallenges,
		"record firewall flows":      recorder.Run,
		"report the node firewall": func(ctx context.Context) error {
			// The controller starts as soon as the network is known. It does not wait for pods and policies, because a
			// rebooted node is open until the firewall's table is written.
			if cache.WaitForCacheSync(ctx.Done(), fc.networkIsKnown) {
				c.InputChanged.Notify()
			}
			return task.OnEach(ctx, c.StatusChanged.Subscribe(), func() { fc.readyChanged.Notify(); fc.reportChanged() })
		},
	}
}

// exposureHandler serves the node's listening sockets and client connections (agentapi.HostExposure), for kith policy
// suggest and kith policy apply.
func (fc *nodeFirewallComponent) exposureHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !fc.networkIsKnown() {
			http.Error(w, "the agent has not listed the Nodes yet", http.StatusServiceUnavailable)
			return
		}
		e, err := firewallkernel.Exposure(fc.controller.Filter())
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		for _, reserved := range ReservedPorts(fc.cfg) {
			e.Listeners = slices.DeleteFunc(e.Listeners, func(l agentapi.Listener) bool {
				return l.Address.Port() == reserved.Port && strings.EqualFold(l.Protocol, reserved.Protocol)
			})
		}
		respond.JSON(w, e, fc.log)
	})
}
