// Package agent assembles and runs the node agent. It has five components, each in the files with its prefix:
//
//	meshComponent      mesh*.go     Nodes, gossip, keys, WireGuard devices, and messages between agents
//	policyComponent    policy*.go   policy and identity watches, the nftables table, conntrack limits, flow records
//	podComponent       pods*.go     IPAM, pod interfaces, host ports, the CNI configuration
//	egressComponent    egress.go    EgressGateways: their watch, the selection of gateways, conditions
//	nodeFirewallComponent  node_firewall.go  NodeFirewalls: their watch, their own table, flow records, conditions
//
// Components do not refer to each other. Each declares what it needs in a struct (such as meshDeps), which
// agent.wireComponents fills in. The agent type handles the work that involves several components: propagating the list
// of nodes, readiness, status, Events and the Unix socket.
//
// Startup has four steps: the constructors open the node's local resources, the API watches are prepared, the
// components are wired, and all their tasks start as one group. If a task fails, all stop and the process restarts,
// while the kernel keeps its state.
package agent

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"sync"
	"time"

	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/agent/bootrules"
	"github.com/kithnet/kith/agent/events"
	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/agent/metrics"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nft"
)

// Options configures Run.
type Options struct {
	Log    *slog.Logger
	Config config.Config
	// ConfigFile is the file that Config was read from.
	ConfigFile string
	// ProcSys is the directory where the node's /proc/sys is mounted writable.
	ProcSys string
	// Version is the agent's version, for its status and its API requests.
	Version string
}

// environment is the state that the agent and its components share.
type environment struct {
	log          *slog.Logger
	cfg          config.Config
	node         string // name of the local Node
	version      string
	started      time.Time
	readyChanged task.Signal // notified when the node may have become ready
}

// agent wires the components together, and runs the tasks that span several of them.
type agent struct {
	*environment
	mesh         *meshComponent
	policy       *policyComponent
	pods         *podComponent
	egress       *egressComponent
	nodeFirewall *nodeFirewallComponent
	boot         *bootrules.Reconciler
	podRange     podRangeState

	client       kubernetes.Interface
	apiState     apiReachability
	inputs       inputTracker
	configCheck  configCheck
	escalatorMu  sync.Mutex
	escalator    problems.Escalator // needs no timer, because the writer of Events polls the problems
	metrics      *metrics.Metrics
	eventSummary events.Summary
	nodesMu      sync.Mutex // serializes propagateNodes, so that the newest list is applied last
}

// Run runs the agent of the Node named by $NODE_NAME, until ctx is canceled or one of its tasks fails.
func Run(ctx context.Context, o Options) error {
	if err := relaxTimers(); err != nil {
		o.Log.Debug("failed to set the timer slack", "error", err)
	}
	// Keep a separate copy for comparisons, because the components share the slices of o.Config.
	initial, err := config.Load(o.ConfigFile)
	if err != nil {
		return err
	}
	a, err := newAgent(o)
	if err != nil {
		return err
	}
	defer a.close()
	a.log.Info("agent starting", "node", a.node, "version", a.version, "device", a.mesh.device.Mode())
	a.pods.restoreAttachments()
	tasks := a.tasks()
	tasks["check the configuration"] = func(ctx context.Context) error { return a.checkConfig(ctx, o.ConfigFile, initial) }
	maps.Copy(tasks, a.mesh.tasks())
	maps.Copy(tasks, a.policy.tasks())
	maps.Copy(tasks, a.policy.flowOutputTasks())
	maps.Copy(tasks, a.pods.tasks())
	maps.Copy(tasks, a.egress.tasks())
	maps.Copy(tasks, a.nodeFirewall.tasks())
	maps.Copy(tasks, a.interfaceTasks())
	maps.Copy(tasks, a.podRangeTasks())
	maps.Copy(tasks, a.bootTasks(a.boot))
	maps.Copy(tasks, a.objectEventTasks(&a.policy.tenantAudit))
	return a.runTasks(ctx, tasks)
}

func (a *agent) runTasks(ctx context.Context, tasks map[string]task.Func) error {
	// The resets that are queued exist only in memory, and their notices need the mesh, so all tasks wait for them.
	ctx = a.policy.resets.AfterDrain(ctx)
	// The enforcer stops last, because other tasks need it to roll back unfinished work.
	return task.Run(a.inputs.monitor.WithContext(ctx), map[string]task.Func{"enforce policy": a.policy.enforcer.Run}, tasks)
}

func newAgent(o Options) (*agent, error) {
	env := &environment{log: o.Log, cfg: o.Config, node: os.Getenv("NODE_NAME"), version: o.Version, started: time.Now()}
	if env.node == "" {
		return nil, errors.New("NODE_NAME is empty: set it to the name of the Node (fieldRef spec.nodeName)")
	}
	if err := env.recordDirectories(); err != nil {
		return nil, err
	}
	a := &agent{environment: env}
	var api apiClients
	err := a.openComponents(o.ProcSys)
	if err == nil {
		a.recordActiveStateDir()
		api, err = newAPIClients(a.version, &a.apiState, func() []netip.AddrPort { return a.policy.apiServerWatch.Endpoints() })
	}
	if err == nil {
		err = a.prepareWatches(api)
	}
	if err != nil {
		a.close()
		return nil, err
	}
	a.wireComponents()
	a.boot = a.wireBootRules()
	a.inputs = inputTracker{
		monitor:   apiwatch.Monitor{Log: a.log, NodeCount: a.mesh.nodeWatch.Count},
		isWriting: a.policy.enforcer.HasSynced, awaitWritten: a.policy.awaitApplied,
	}
	return a, nil
}

// openComponents creates the components, which open the node's local resources.
func (a *agent) openComponents(procSys string) (err error) {
	if a.mesh, err = newMeshComponent(a.environment, procSys); err != nil {
		return err
	}
	if a.pods, err = newPodComponent(a.environment, procSys); err != nil {
		return err
	}
	if a.policy, err = newPolicyComponent(a.environment); err != nil {
		return err
	}
	return a.pods.links.EnableIPv4Forwarding()
}

// prepareWatches creates the components' API watches. It sends no requests.
func (a *agent) prepareWatches(api apiClients) (err error) {
	a.client = api.typed
	if err := a.mesh.prepareWatches(api.typed); err != nil {
		return err
	}
	a.podRange.sources, a.mesh.diskCache.PodRange = a.mesh.savedCache.PodRangeSources, a.podRange.currentSources
	a.pods.prepareWatch(api.typed)
	if a.egress, err = newEgressComponent(a.environment, api); err != nil {
		return err
	}
	a.nodeFirewall = newNodeFirewallComponent(a.environment, api)
	return a.policy.prepareWatches(api)
}

// wireComponents gives each component what it needs from the others.
func (a *agent) wireComponents() {
	conntrack := kernel.New("/proc/sys")
	a.metrics = metrics.New(metrics.Options{
		Log: a.log, Pprof: a.cfg.Metrics.Pprof, Report: a.report, AwaitStartup: a.awaitStartup,
		PodIPUsage: a.pods.ipam.Usage, ConntrackUsage: conntrack.Usage, ReadDropCounters: nft.NewCounterReader().Read, FlowOutputs: a.policy.flowOutputs.counts,
		ResetCounts:  func() map[string]uint64 { return a.policy.resets.Counts() },
		DenialCounts: func() map[string]flow.DenialCount { return a.policy.flowObserver.DenialCounts() },
	})
	a.policy.wire(policyDeps{
		metrics:         a.metrics,
		conntrack:       conntrack,
		attachments:     a.pods.ipam.List,
		localPods:       func() []localpod.Pod { return a.pods.podWatch.List() },
		nodeWatch:       a.mesh.nodeWatch,
		validatedNodes:  a.mesh.validatedNodes,
		conditionWriter: a.mesh.leader,
		liveNodes:       a.mesh.liveNodes,
		tunnelPeerFor:   a.mesh.tunnelPeerFor,
		watches:         &a.inputs.monitor,
		sendToNode:      a.mesh.sendUnlessQuiet,
		sendToNodeOfPod: a.mesh.sendToNodeOfPod,
		sendToAllNodes:  a.mesh.sendToAllNodes,
		propagateNodes:  a.propagateNodes,
		egress:          a.egress.controller,
		egressWatch:     a.egress.watch,
		onEgressMessage: a.egress.onPeerMessage,
		addressProofs:   &a.nodeFirewall.controller.Proofs,
		traceFlows:      func(flows []policy.Flow) ([]agentapi.NodeTrace, error) { return a.flowTracer().Simulate(flows) },
	})
	a.mesh.wire(meshDeps{
		enforcer:             a.policy.enforcer,
		input:                a.policy.input,
		watches:              &a.inputs.monitor,
		onPeerMessage:        a.policy.onPeerMessage,
		egress:               a.egress.controller,
		strictFamilies:       a.policy.hostFirewalls.reversePath.Families,
		propagateNodes:       a.propagateNodes,
		localNotReadyReasons: a.localNotReadyReasons,
	})
	a.pods.podDeps = podDeps{
		enforcer:        a.policy.enforcer,
		hostFirewalls:   a.policy.hostFirewalls.reconciler,
		validatedNodes:  a.mesh.validatedNodes,
		notReadyReasons: a.notReadyReasons,
		runtime:         a.mesh.nodeWatch.Runtime,
		runtimeChanged:  a.mesh.nodeWatch.RuntimeChanged(),
		nodeSynced:      a.mesh.nodeSynced.Subscribe(),
	}
	a.pods.ipam.SetUnsyncedNodesFunc(a.mesh.unsyncedNodes)
	a.wireOptionalComponents(conntrack)
}

// wireOptionalComponents connects the components that are idle until their custom resources exist.
func (a *agent) wireOptionalComponents(conntrack kernel.Table) {
	a.egress.egressDeps = egressDeps{
		enforcer:       a.policy.enforcer,
		conntrack:      conntrack,
		nodeWatch:      a.mesh.nodeWatch,
		validatedNodes: a.mesh.validatedNodes,
		clusterRanges:  a.serviceAndAPIServerRanges,
		probes:         a.mesh.probePaths,
		sendToNode:     a.mesh.sendToNode,
		attachments:    a.pods.ipam.List,
		resetEnds:      a.policy.resets.Reset,
		propagateNodes: a.propagateNodes,
		reportChanged:  a.policy.appliedPolicies.Republish,
	}
	a.nodeFirewall.wire(nodeFirewallDeps{
		nodeWatch:      a.mesh.nodeWatch,
		validatedNodes: a.mesh.validatedNodes,
		apiServerWatch: a.policy.apiServerWatch,
		liveNodes:      a.mesh.liveNodes,
		meshChanged:    a.mesh.changed.Subscribe(),
		flowObserver:   a.policy.flowObserver,
		serviceName:    a.policy.flowOutputs.serviceNames.Lookup,
		reportChanged:  a.policy.appliedPolicies.Republish,
		sendToNode:     a.mesh.sendToNode,
	})
}

// tasks returns the tasks that span several components, by name.
func (a *agent) tasks() map[string]task.Func {
	return map[string]task.Func{
		"gather input":      a.awaitInitialSync,
		"follow nodes":      a.watchNodes,
		"serve":             a.serveSocket,
		"limit heap growth": limitHeapGrowth,
		"answer probes": func(ctx context.Context) error {
			return a.metrics.ServeLocal(ctx, a.cfg.Health.Port, a.notReadyReasons)
		},
		"serve metrics":    func(ctx context.Context) error { return a.metrics.Serve(ctx, a.cfg.Metrics.Address) },
		"write events":     events.Writer{Log: a.log, Client: a.client, Node: a.node, CurrentEvents: a.currentEvents}.Run,
		"publish status":   a.publishStatus,
		"publish enforced": a.publishEnforcedVersions,
		"write conditions": a.writeConditions,
		"mark node available": func(ctx context.Context) error {
			return a.mesh.nodeWatch.KeepNetworkReady(ctx, a.notReadyReasons, a.readyChanged.Subscribe())
		},
	}
}

// close releases the resources of the components that were created. It leaves the kernel's state in place.
func (a *agent) close() {
	if a.mesh != nil {
		a.mesh.close()
	}
	if a.policy != nil {
		a.policy.close()
	}
	if a.pods != nil {
		a.pods.close()
	}
}
