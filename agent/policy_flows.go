package agent

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/flow/podsocket"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/reset"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/selfcheck"
)

// newFlowRecorder creates the flow recorder, and the self-check that re-examines flows whose kernel verdict differs
// from the policies.
func (pc *policyComponent) newFlowRecorder() (*observe.Observer, *selfcheck.Checker) {
	checker := selfcheck.New(selfcheck.Options{
		Log: pc.log, Node: pc.node, QueryCompiler: pc.enforcer.Query, TransactionCount: pc.enforcer.TransactionCount, Simulate: pc.traceFlows, Resync: pc.enforcer.Resync,
	})
	o := observe.Options{
		Log: pc.log, Node: pc.node, Memory: pc.cfg.Flows.MemoryMiB << 20, CheckLogging: nft.CheckLogging, WithCompiler: pc.enforcer.Query, OnVerdictMismatch: checker.Enqueue,
		NamesOf: pc.fqdnTracker.NamesOf, AwaitNames: pc.fqdnTracker.CatchUp, AnswerExpired: pc.fqdnTracker.AnswerExpired,
		IsAgentLookup: pc.probeSockets.IsLookup, LocalPods: pc.localPodsByIP,
		SendNotice: pc.sendToNodeOfPod, ServiceName: pc.flowOutputs.serviceNames.Lookup,
		GatewayOf: func(o egress.EgressGateway, pod, destination netip.Addr) flow.Gateway {
			use := pc.egress.UseOf(o, pod, destination)
			return flow.Gateway{Name: use.Name, Node: use.Node, Source: use.Source}
		},
		ReadDenied: func(ctx context.Context, take func([]flow.KernelEvent, uint64)) error {
			sockets := podsocket.Resolver{Attachments: pc.attachments}
			return capture.ReadDenied(ctx, ruleset.LogGroup, func(all []flow.KernelEvent, lost uint64) { sockets.SetServices(all); take(all, lost) })
		},
	}
	// Whether a DNS answer had expired depends on the exact time of a connection.
	connections := &capture.ConnectionReader{MayDelay: func() bool { return !pc.flowObserver.NeedsPromptEvents() && !pc.fqdnTracker.HasClients() }}
	if pc.cfg.Flows.Record == config.RecordAll {
		o.WatchConnections, o.DrainConnections = connections.Watch, connections.Drain
		o.DumpConntrack, o.AwaitEnforcing = capture.DumpConntrack, pc.awaitEnforcing
	}
	if pc.history != nil {
		// Sampling would leave a gap in the history of every namespace on the node.
		o.Sink, o.WatchConnections, connections.NeverSample = pc.history, connections.Watch, true
	}
	return observe.New(o), checker
}

// recordReset adds an end that this node has reset to the flow records.
func (pc *policyComponent) recordReset(n reset.Notice) {
	end, c := flow.Ingress, flow.Connection{Protocol: uint8(identity.TCP), Source: n.Remote, Destination: n.Local}
	if n.IsClient {
		end = flow.Egress
		c.Source, c.Destination = n.Local, n.Remote
	}
	pc.flowObserver.AddReset(end, c, n.Cause.String())
}

// localPodsByIP describes the pods that have an attachment.
func (pc *policyComponent) localPodsByIP() map[netip.Addr]observe.LocalPod {
	specs := map[[2]string]localpod.Pod{}
	for _, p := range pc.localPods() {
		specs[[2]string{p.Namespace, p.Name}] = p
	}
	all := map[netip.Addr]observe.LocalPod{}
	for _, a := range pc.attachments() {
		spec := specs[[2]string{a.Pod.Namespace, a.Pod.Name}]
		for _, address := range a.Addresses {
			all[address] = observe.LocalPod{Namespace: a.Pod.Namespace, Ready: spec.Ready, ProbeRates: spec.ProbeRates}
		}
	}
	return all
}
