package agent

import (
	"context"
	"net/netip"
	"slices"
	"time"

	firewallcontroller "github.com/kithnet/kith/policy/nodefirewall/controller"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/agent/metrics"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conditions/exchange"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	egresscontroller "github.com/kithnet/kith/policy/egress/controller"
	egresskube "github.com/kithnet/kith/policy/egress/kube"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/fqdn"
	"github.com/kithnet/kith/policy/history/recorder"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/nft"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
	"github.com/kithnet/kith/policy/selfcheck"
	"github.com/kithnet/kith/policy/why/hosttrace"
)

// closingPeriod limits how long a deleted pod that no policy selects keeps its established connections. The kubelet can
// give a force-deleted pod its whole grace period, which is 30 seconds by default.
const closingPeriod = 45 * time.Second

// policyComponent enforces the cluster's policies in the node's nftables table, and records the resulting flows. It
// also limits the pods' use of conntrack, and keeps other firewalls from dropping their traffic.
type policyComponent struct {
	*environment
	policyDeps

	// Set by newPolicyComponent.
	table         *nft.Table
	hostFirewalls hostFirewallManager

	// Set by prepareWatches.
	identityWatch      *identitykube.Watch
	policyWatch        *policykube.Watch
	clusterPolicyWatch *policykube.ClusterWatch
	dnsServerWatch     *policykube.DNSServerWatch
	history            *recorder.Recorder // nil unless flows.history is set
	apiServerWatch     *policykube.APIServerWatch

	// Set by wire.
	fqdnTracker      *fqdn.Tracker
	enforcer         *enforce.Enforcer
	input            *enforce.Input // puts the watches' events in a safe order, and passes them to the enforcer
	flowObserver     *observe.Observer
	selfCheck        *selfcheck.Checker
	conntrackLimiter *limiter.Limiter
	digestExchange   *exchange.Exchange
	resets           *resetcontroller.Sender
	denialWatcher    *resetcontroller.Watcher

	flowOutputs  flowOutputs
	probeSockets hosttrace.ProbeSockets

	tenantAudit     tenantAuditFilter
	domainLimiter   policykube.DomainLimiter
	problems        policykube.ProblemTracker  // errors in invalid or oversized policies
	appliedPolicies policykube.AppliedPolicies // the ClusterNetworkPolicies that the kernel enforces
}

// policyDeps is what policyComponent needs from the rest of the agent.
type policyDeps struct {
	metrics         *metrics.Metrics
	conntrack       kernel.Table
	attachments     func() []cni.Attachment
	localPods       func() []localpod.Pod
	nodeWatch       *overlaykube.Nodes
	validatedNodes  *engine.Nodes
	conditionWriter func() string // returns the node whose agent writes status conditions
	liveNodes       func() []string
	tunnelPeerFor   func(destination netip.Addr) string
	watches         *apiwatch.Monitor
	sendToNode      func(node string, message []byte)
	sendToNodeOfPod func(pod netip.Addr, message []byte)
	onEgressMessage func(from string, kind peermessage.Kind, body []byte)
	addressProofs   *firewallcontroller.AddressProofs
	sendToAllNodes  func(message []byte)
	propagateNodes  func()
	egress          *egresscontroller.Controller
	egressWatch     *egresskube.Watch
	traceFlows      func([]policy.Flow) ([]agentapi.NodeTrace, error) // evaluates flows against the kernel's table
}

// newPolicyComponent opens Kith's nftables table, and the node's other firewalls.
func newPolicyComponent(env *environment) (*policyComponent, error) {
	table, err := nft.Open()
	if err != nil {
		return nil, err
	}
	pc := &policyComponent{environment: env, table: table}
	if err := pc.hostFirewalls.open(env.cfg); err != nil {
		pc.close()
		return nil, err
	}
	return pc, nil
}

// prepareWatches prepares the watches of pods, namespaces, policies, DNS servers and the API server's endpoints.
func (pc *policyComponent) prepareWatches(api apiClients) (err error) {
	// pc.input does not exist yet, because wire creates it from these watches, so the callbacks must be closures
	// instead of method values.
	pc.history = pc.newHistoryRecorder(api)
	pc.identityWatch = identitykube.New(api.typed, pc.withHistory(identitykube.Sink{
		OnPodChange: func(c identity.PodChange) { pc.input.Pods(c) },
		OnNamespaceChange: func(c identity.NamespaceChange) {
			pc.tenantAudit.recordNamespaces(pc.cfg.Policy, c)
			pc.input.Namespaces(c)
			pc.policyWatch.RecordNamespaces(c)
		},
	}))
	pc.policyWatch = policykube.NewWatch(api.typed, api.metadata, pc.onPolicyChanges)
	pc.prepareAPIServerWatch(api)
	pc.policyWatch.IsNamespaceActive = pc.identityWatch.IsNamespaceActive
	pc.clusterPolicyWatch = policykube.NewClusterWatch(api.dynamic, pc.onPolicyChanges)
	pc.prepareFlowOutputs(api.typed)
	pc.dnsServerWatch, err = policykube.NewDNSServerWatch(api.typed, pc.onDNSServersChanged)
	return err
}

// wire stores the dependencies, and creates the enforcer and the controllers around it.
func (pc *policyComponent) wire(deps policyDeps) {
	pc.policyDeps = deps
	pc.probeSockets.Announce = func(notice []byte) { pc.sendToAllNodes(peermessage.ProbeSocket.Encode(notice)) }
	pc.fqdnTracker = pc.newFQDNTracker()
	pc.enforcer = enforce.New(pc.log, pc.table, enforce.Options{
		BeforeChange: func(ctx context.Context) <-chan struct{} { return pc.flowObserver.Drain(ctx) },
		AfterWrite:   pc.onRulesWritten, OnApply: pc.metrics.ObserveApply, DNS: pc.fqdnTracker, InspectAllDNS: pc.canRecordAllNames(),
		FastPath: pc.fastPathOptions(), UnsupportedExprs: pc.table.UnsupportedExprs(), OnRevocations: pc.onCommitted, ClosingPeriod: closingPeriod,
	})
	pc.flowObserver, pc.selfCheck = pc.newFlowRecorder()
	pc.wireFlowOutputs()
	sources := enforce.Sources{Policies: pc.policyWatch, ClusterPolicies: pc.clusterPolicyWatch, Namespaces: pc.identityWatch}
	pc.input = enforce.NewInput(pc.log, pc.enforcer, sources, func() int { return len(pc.validatedNodes.List()) })
	pc.input.OrderAfterEgressGateways(pc.egressWatch)
	pc.wireResets()
	pc.conntrackLimiter = limiter.New(pc.log, pc.limiterTable(), conntrackLimitRules{pc.enforcer}, pc.attachments)
	pc.digestExchange = &exchange.Exchange{
		Node: pc.node, Nodes: pc.nodeWatch, Mode: digestMode(pc.cfg.Policy), WriterName: pc.conditionWriter, Send: pc.sendToNode,
		ClusterSize: func() int { return len(pc.validatedNodes.List()) },
	}
}

// tasks returns the component's long-lived tasks by name, except for the enforcer, which must stop after all others.
func (pc *policyComponent) tasks() map[string]task.Func {
	return map[string]task.Func{
		"watch identities":        pc.identityWatch.Run,
		"watch policies":          pc.policyWatch.Run,
		"watch cluster policies":  pc.clusterPolicyWatch.Run,
		"watch DNS servers":       pc.dnsServerWatch.Run,
		"watch the API server":    pc.apiServerWatch.Run,
		"order changes":           pc.input.Run,
		"track DNS names":         pc.fqdnTracker.Run,
		"limit conntrack usage":   pc.limitConnections,
		"find denied connections": pc.denialWatcher.Run,
		"reset connections":       pc.sendResets,
		"keep firewalls open":     pc.maintainAcceptRules,
		"check other firewalls":   pc.checkHostFirewalls,
		"record flows":            pc.flowObserver.Run,
		"record history":          pc.recordHistory,
		"check the kernel":        pc.selfCheck.Run,
	}
}

func (pc *policyComponent) close() {
	if err := pc.table.Close(); err != nil {
		pc.log.Warn("failed to close the nftables connection", "error", err)
	}
}

// hasSynced reports whether the initial lists of pods, namespaces and policies have arrived, and the API
// server's endpoints are known or unavailable.
func (pc *policyComponent) hasSynced() bool {
	return pc.identityWatch.HasSynced() && pc.policyWatch.HasSynced() && pc.clusterPolicyWatch.HasSynced() && pc.apiServerWatch.HasSynced()
}

// newGate returns the cni.Gate, which makes a CNI ADD wait until the pod's policies are applied, and announces the
// pod's IPs to other nodes.
func (pc *policyComponent) newGate(announcer *announce.Announcer) cni.Gate {
	return enforce.NewGate(pc.input, announcer, enforce.SourceFunc(pc.identityWatch.CatchUpPod))
}

// setNetwork applies a new list of nodes. fits reports whether a pod CIDR avoids all reserved IP ranges.
func (pc *policyComponent) setNetwork(n compile.Network, fits func(netip.Prefix) bool) {
	pc.conntrackLimiter.SetNetwork(n)
	pc.hostFirewalls.setNetwork(n)
	pc.flowObserver.SetNetwork(n)
	pc.probeSockets.SetNodes(n.Nodes)
	pc.input.Network(n, fits)
}

// onPeerMessage passes a message from another agent to the component that handles its kind.
func (pc *policyComponent) onPeerMessage(from announce.Node, message []byte) {
	switch kind, body := peermessage.Decode(message); kind {
	case peermessage.DenialNotice:
		pc.flowObserver.ReceiveNotice(from.Name, from.PodCIDRs, body)
	case peermessage.ProbeSocket:
		pc.probeSockets.Receive(from.Name, body)
	case peermessage.AddressProof:
		pc.addressProofs.Receive(from.Name, body)
	case peermessage.EgressQuery, peermessage.EgressFailures:
		pc.onEgressMessage(from.Name, kind, body)
	case peermessage.ResetNotice, peermessage.ResetReceipt:
		if pc.resetsConnections() {
			pc.resets.Receive(resetcontroller.Peer{Name: from.Name, PodCIDRs: from.PodCIDRs}, kind, body)
		}
	case peermessage.EnforcementReport:
		pc.digestExchange.Receive(from.Name, body)
	case peermessage.HistoryReport, peermessage.HistoryReload:
		if pc.history != nil {
			pc.history.Receive(from.Name, kind, body)
		}
	}
}

// onPolicyChanges applies the limits to changes, and queues the results for one write.
func (pc *policyComponent) onPolicyChanges(changes []policykube.Change) {
	updates := make(map[any]func(*compile.Compiler), len(changes))
	for _, c := range changes {
		c = pc.tenantAudit.filterPolicy(pc.cfg.Policy, c)
		c = c.WithinSizeLimit(pc.cfg.Policy.MaxElements)
		for _, limited := range pc.domainLimiter.Apply(c) {
			updates[limited.Name] = pc.preparePolicyChange(limited)
		}
	}
	pc.enforcer.PutAll(updates)
}

// preparePolicyChange reports the problems of a change, and returns the function that applies it.
func (pc *policyComponent) preparePolicyChange(c policykube.Change) func(*compile.Compiler) {
	for _, p := range pc.problems.Replace(c) {
		pc.log.Warn("invalid policy: its pods stay isolated, and the invalid part allows no traffic", "error", p)
	}
	pc.provideNodeLabels(c.Put)
	return func(r *compile.Compiler) {
		pc.appliedPolicies.Record(c)
		if c.Put == nil {
			pc.input.PolicyDeleted(c.Name, r)
			return
		}
		pc.input.Policy(*c.Put, r)
	}
}

// awaitApplied returns once every change that the watches have delivered is in the kernel.
func (pc *policyComponent) awaitApplied(ctx context.Context) error {
	if err := pc.policyWatch.AwaitDeletions(ctx); err != nil {
		return err
	}
	return pc.input.WaitApplied(ctx)
}

// onRulesWritten is called after each attempt to write the nftables table.
func (pc *policyComponent) onRulesWritten() {
	if pc.enforcer.Status().Enforcing {
		pc.appliedPolicies.MarkCommitted()
		pc.egress.RulesWritten()
	}
	pc.readyChanged.Notify()
}

// onDNSServersChanged tells the FQDN tracker which DNS servers' responses to trust: the cluster's, the configured ones
// and the node's.
func (pc *policyComponent) onDNSServersChanged() {
	nodeServers, err := wireguard.NameServers()
	if err != nil {
		pc.log.Warn("failed to find the node's DNS servers; FQDN policies ignore their responses", "error", err)
	}
	cluster, network := pc.dnsServerWatch.Addresses()
	pc.fqdnTracker.SetServers(fqdn.Servers{
		Known: network, Cluster: cluster, ConfiguredIPs: pc.cfg.Policy.NameServers, Node: nodeServers,
	})
}

// currentProblems returns the problems of policy enforcement, conntrack and flow recording.
func (pc *policyComponent) currentProblems() []agentapi.Problem {
	return slices.Concat(
		pc.input.Problems(), pc.conntrackLimiter.Problems(), pc.fqdnTracker.Problems(), pc.flowObserver.Problems(), pc.selfCheck.Problems(), pc.enforcer.Problems(),
		pc.flowOutputs.problems(),
		pc.historyProblems(),
		pc.tenantAudit.problems(),
		pc.apiServerProblems(),
		pc.digestExchange.Problems(len(pc.validatedNodes.List())),
	)
}
