// Package observe records the flows that a node's policies allow and deny. It combines the kernel's events with the
// pods that own the IPs and the rules that policy.Decide finds.
//
// The inputs are denied packets and conntrack events (Options), the nodes (SetNetwork) and the compiler's state
// (Options.WithCompiler). The output is a buffer of the newest flow.Records, for any number of readers.
//
// Invariants:
//   - Each batch attributes a limited number of distinct connections. The rest are only counted, by namespace. A
//     namespace that exceeds its limit of allowed connections loses only its own.
//   - Records use at most Options.Memory bytes, half of it for denied traffic. Those of the node firewall and
//     those of resets have their own limits.
//   - A slow reader misses records and is told how many. It does not delay other readers.
//   - Denials do not wait for allowed connections, which have their own queue and goroutine.
//   - The events of allowed connections are delayed only until a reader or a change of the compiler calls Drain.
//
// Out of scope: the logging rules (policy/compile), and transporting events and records (policy/flow/capture,
// policy/flow/stream).
package observe

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// batchInterval is the minimum time between two batches of events, because each batch queries the policy compiler.
	// maxDeniedPerBatch and maxAllowedPerBatch limit the distinct flows in one batch.
	batchInterval      = 200 * time.Millisecond
	maxDeniedPerBatch  = 100
	maxAllowedPerBatch = 2 * allowedBurst
	// allowedRate and allowedBurst limit the distinct allowed flows of each namespace's pods. The rate is per second.
	// The burst covers both ends of 5,000 connections.
	allowedRate, allowedBurst = 1000, 10000
	// maxFlowsPerQuery limits the flows of one query, so that a burst does not keep the compiler from applying changes.
	maxFlowsPerQuery = 200
	// maxPendingConnectionEnds limits the conntrack destroy events that are queued for one batch.
	maxPendingConnectionEnds = 1 << 14
)

// Causes of lost records, as shown to the operator.
const (
	causeRateLimit     = "the limit of records per second was exceeded"
	causeNFLOGOverflow = "the agent's NFLOG buffer overflowed"
	causeSampling      = "this is a lower bound; the connection rate was so high that only a sample is recorded"
	causeSlowReader    = "the client read them too slowly"
)

// Options holds the configuration and dependencies of an Observer.
type Options struct {
	Log    *slog.Logger
	Node   string
	Memory int // bytes for records; 0 disables recording
	// CheckLogging returns an error if the kernel cannot log denied packets.
	CheckLogging func() error
	// ReadDenied calls handle with denied packets and the number of lost messages, until ctx is canceled or reading
	// fails.
	ReadDenied func(ctx context.Context, handle func(all []flow.KernelEvent, lost uint64)) error
	// WatchConnections calls handle with conntrack events and the number of gaps in the event stream. If
	// WatchConnections is nil, allowed traffic is not recorded.
	WatchConnections func(ctx context.Context, handle func(all []flow.ConntrackEvent, missed uint64)) error
	// DrainConnections must be set if WatchConnections delays events. It returns once they were passed to handle, and
	// at the latest maxWait after its first call for the same events.
	DrainConnections func(ctx context.Context, maxWait time.Duration)
	// DumpConntrack, if set, calls handle for each conntrack entry. The connections that are open once AwaitEnforcing
	// returns are then recorded too. AwaitEnforcing blocks until the compiler knows all pods and policies.
	DumpConntrack  func(handle func(flow.ConntrackEntry)) error
	AwaitEnforcing func(context.Context) error
	// Sink, if set, receives each new connection, denial and loss.
	Sink Sink
	// WithCompiler runs a function on the goroutine that owns the compiler.
	WithCompiler func(ctx context.Context, query func(*compile.Compiler)) error
	// OnVerdictMismatch, if set, is called for each flow whose kernel verdict differs from the policies. It must not
	// block.
	OnVerdictMismatch func(flow.KernelEvent, flow.Record)
	// NamesOf, if set, returns the Domain, Aliases and OtherDomains of a connection at a given time.
	NamesOf func(pod, address netip.Addr, at time.Time) flow.Endpoint
	// AwaitNames, if set, blocks until NamesOf knows the DNS answers that pods have received so far.
	AwaitNames func(context.Context)
	// LocalPods, if set, returns this node's pods by IP. Without it, all namespaces share one limit, and connections
	// from the node to its pods are not recorded.
	LocalPods func() map[netip.Addr]LocalPod
	// AnswerExpired, if set, reports whether the answer behind a result of NamesOf had expired at a given time.
	AnswerExpired func(pod netip.Addr, name string, address netip.Addr, at time.Time) bool
	// IsAgentLookup, if set, reports whether any node's agent has sent a DNS query for `kith why` from an IP and port.
	IsAgentLookup func(client netip.AddrPort) bool
	// ServiceName, if set, returns the namespace/name of the Service that has an original destination, or "".
	ServiceName func(protocol string, destination netip.AddrPort) string
	// GatewayOf, if set, returns the path of a connection that the given EgressGateway selects.
	GatewayOf func(o egress.EgressGateway, pod, destination netip.Addr) flow.Gateway
	// SendNotice, if set, sends a notice that this node denied a connection, to the node that hosts the source pod. The
	// receiving node passes the notice to [Observer.ReceiveNotice]. SendNotice must not block.
	SendNotice func(pod netip.Addr, notice []byte)
}

// Observer records a node's flows and serves them to readers.
type Observer struct {
	Options
	checkKernelSupport func() error
	eventsQueued       task.Signal  // signaled when processDenials has work
	connectionsQueued  task.Signal  // signaled when processAllowed has work
	delayedQueued      task.Signal  // signaled when that work includes delayed events
	followers          atomic.Int32 // readers that follow allowed connections
	recordsAdded       task.Signal  // signaled when records are added

	delayedStored atomic.Pointer[storeWaits] // of the newest delayed events; nil before the first

	mu                  sync.Mutex
	denied, allowed     *backlog
	remoteDenied        *backlog   // denials that other nodes reported; nil if Options.Memory is too small to store them
	firewall            []*backlog // in the order of flow.FirewallTargets
	resets              *backlog
	pendingNotices      []denialNotice
	forwarded           map[flow.KernelEvent]flow.KernelEvent // by dedupKey; see queueIfForwarded
	recentServices      recentServices
	localPods           localPods
	errorByStream       map[string]string // last error, by event stream name
	nodes               []policy.Node
	podCIDRs            []netip.Prefix // this node's pod CIDRs
	nodeIPs             []netip.Addr   // this node's IPs
	countByAuditVerdict map[flow.Verdict]uint64
	samplingGaps        uint64
	startedAt           time.Time // when recording started

	builder        recordBuilder // used only by processDenials
	allowedBuilder recordBuilder // used only by processAllowed
}

// New returns an Observer. Run starts it.
func New(o Options) *Observer {
	out := &Observer{Options: o, checkKernelSupport: sync.OnceValue(o.CheckLogging), errorByStream: map[string]string{}, countByAuditVerdict: map[flow.Verdict]uint64{}, builder: newRecordBuilder(o)}
	out.allowedBuilder = newRecordBuilder(o)
	out.localPods.list = o.LocalPods
	out.firewall, out.resets = newFirewallBacklogs(), newResetBacklog()
	denied := o.Memory / 2
	if denied > 2*remoteDenialBytes {
		denied -= remoteDenialBytes
		out.remoteDenied = newBacklog(flow.Denied, 0, remoteDenialBytes)
	}
	out.denied, out.allowed = newBacklog(flow.Denied, maxDeniedPerBatch, denied), newBacklog(flow.Allowed, maxAllowedPerBatch, o.Memory/2)
	out.denied.namespaceOf, out.allowed.namespaceOf = out.localPods.namespaceOf, out.localPods.namespaceOf
	return out
}

// backlogsWith returns the backlogs of the policies' records with a verdict, or with any verdict if v is empty.
func (o *Observer) backlogsWith(v flow.Verdict) []*backlog {
	return slices.DeleteFunc([]*backlog{o.denied, o.allowed, o.remoteDenied}, func(b *backlog) bool { return b == nil || v != "" && b.verdict != v })
}

// SetNetwork updates this node's pod CIDRs and IPs.
func (o *Observer) SetNetwork(n compile.Network) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.nodes = n.Nodes
	for _, node := range n.Nodes {
		if node.Name == o.Node {
			// A pod's veth has no IP on the node's side. The kubelet therefore connects from the first IP of any
			// interface, starting with loopback (inet_select_addr in net/ipv4/devinet.c).
			o.podCIDRs, o.nodeIPs = node.PodCIDRs, slices.Concat(node.AllIPs(), node.SecondaryIPs)
		}
	}
}

// IsRecording returns true if recording is enabled and the kernel supports it, so that the nftables rules should log
// denied packets.
func (o *Observer) IsRecording() bool { return o.Memory > 0 && o.checkKernelSupport() == nil }

// Problems returns the problems that prevent flows from being recorded.
func (o *Observer) Problems() []agentapi.Problem {
	if o.Memory == 0 {
		return nil
	}
	if err := o.checkKernelSupport(); err != nil {
		return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeKernelFeatureMissing,
			Detail: err.Error(),
			Effect: "`kith flows` has no records of this node.",
		})}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []agentapi.Problem
	for _, what := range slices.Sorted(maps.Keys(o.errorByStream)) {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeFlowRecordingFailed,
			Detail: o.errorByStream[what],
			Effect: "`kith flows` has no records of this node's " + what + ".",
		}))
	}
	return out
}

// AuditCounts returns the number of allowed flows that the policies in audit mode would have denied, and of denied
// flows that they would have allowed.
func (o *Observer) AuditCounts() (denied, allowed uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.countByAuditVerdict[flow.Denied], o.countByAuditVerdict[flow.Allowed]
}

// SamplingGaps returns the number of gaps in the conntrack event stream, during which new connections were not
// recorded.
func (o *Observer) SamplingGaps() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.samplingGaps
}

// Run records flows until ctx is canceled.
func (o *Observer) Run(ctx context.Context) error {
	if !o.IsRecording() {
		if o.Memory > 0 {
			o.Log.Warn("flow recording is unavailable; kith flows has no records of this node", "error", o.checkKernelSupport())
		}
		return nil
	}
	o.mu.Lock()
	o.startedAt = time.Now()
	o.mu.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { recordLoop(ctx, o.eventsQueued.Subscribe(), nil, o.processDenials); return nil })
	g.Go(func() error {
		recordLoop(ctx, o.connectionsQueued.Subscribe(), o.delayedQueued.Subscribe(), o.processAllowed)
		return nil
	})
	g.Go(func() error {
		o.listenWithRetry(ctx, flow.Denied, func(onReceive func()) error {
			return o.ReadDenied(ctx, func(all []flow.KernelEvent, lost uint64) { onReceive(); o.enqueueDenied(all, lost) })
		})
		return nil
	})
	if o.DumpConntrack != nil {
		g.Go(func() error { o.recordOpenConnections(ctx); return nil })
	}
	if o.WatchConnections != nil {
		g.Go(func() error {
			o.listenWithRetry(ctx, flow.Allowed, func(onReceive func()) error {
				return o.WatchConnections(ctx, func(all []flow.ConntrackEvent, missed uint64) { onReceive(); o.enqueueConntrackEvents(all, missed) })
			})
			return nil
		})
	}
	return g.Wait()
}

// listenWithRetry runs listen until ctx is canceled, and restarts it with backoff when it fails. listen must call
// onReceive whenever it receives events, which resets the backoff and clears the stream's error.
func (o *Observer) listenWithRetry(ctx context.Context, verdict flow.Verdict, listen func(onReceive func()) error) {
	stream := map[flow.Verdict]string{flow.Allowed: "connections", flow.Denied: "denied packets"}[verdict]
	var backoff task.Backoff
	for ctx.Err() == nil {
		err := listen(func() { backoff.Reset(); o.setStreamError(stream, nil) })
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			err = errors.New("the kernel's event stream ended")
		}
		o.setStreamError(stream, err)
		if o.Sink != nil {
			o.Sink.Lost(verdict)
		}
		o.Log.Warn("failed to receive flow events from the kernel; retrying", "of", stream, "error", err)
		task.Sleep(ctx, backoff.Next())
	}
}

func (o *Observer) setStreamError(stream string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.errorByStream, stream)
	if err != nil {
		o.errorByStream[stream] = err.Error()
	}
}

// enqueueDenied queues denied packets for conversion to flow records. It does not block.
func (o *Observer) enqueueDenied(all []flow.KernelEvent, lost uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range all {
		if !o.isLookup(e.Connection) {
			o.localPods.countDenial(e)
			o.denied.add(e)
		}
	}
	if lost > 0 {
		o.denied.lostByCause[loss{cause: causeNFLOGOverflow}] += lost
	}
	o.eventsQueued.Notify()
}

// enqueueConntrackEvents queues conntrack events, once for each endpoint that is a local pod. It skips the kubelet's
// probes, which no policy can deny.
func (o *Observer) enqueueConntrackEvents(all []flow.ConntrackEvent, missed uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range all {
		if o.isLookup(e.Connection) {
			continue
		}
		o.queueIfForwarded(e)
		for _, end := range []struct {
			flow.Direction
			netip.AddrPort
		}{{flow.Egress, e.Source}, {flow.Ingress, e.Destination}} {
			switch {
			case !isLocalPodIP(end.Addr(), o.podCIDRs, o.nodeIPs):
			case e.FinalStats != nil:
				o.allowed.addConnectionEnd(end.Direction, e)
			case isFromNode(e.Source.Addr(), o.nodeIPs) && o.localPods.countAsProbe(e):
			default:
				o.allowed.add(flow.KernelEvent{At: e.At, Direction: end.Direction, Connection: e.Connection, MidStream: e.MidStream, Masqueraded: e.Masqueraded})
				if end.Direction == flow.Egress {
					o.recentServices.add(e.Connection)
				}
			}
		}
	}
	if missed > 0 {
		o.allowed.lostByCause[loss{cause: causeSampling}] += missed
		o.samplingGaps += missed
	}
	if len(o.allowed.pending)+len(o.allowed.connectionEnds)+len(o.allowed.lostByCause)+len(o.forwarded) == 0 {
		return
	}
	if len(all) > 0 && all[0].Delayed {
		o.expediteDelayedEvents()
	}
	o.connectionsQueued.Notify()
}

// isFromNode reports whether a client is on the node. A link-local IP is not routed, so it must be.
func isFromNode(client netip.Addr, nodeIPs []netip.Addr) bool {
	return client.IsLinkLocalUnicast() || slices.Contains(nodeIPs, client)
}

// isLocalPodIP reports whether a is in the node's pod CIDRs, and is not the node's own mesh IP.
func isLocalPodIP(a netip.Addr, podCIDRs []netip.Prefix, nodeIPs []netip.Addr) bool {
	return slices.ContainsFunc(podCIDRs, func(p netip.Prefix) bool { return p.Contains(a) }) && !slices.Contains(nodeIPs, a)
}
