package observe

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// Limits on the denial notices in one batch. maxNoticesPerSource applies both to the notices sent about one pod and
	// to the notices received from one node.
	maxNoticesSent, maxNoticesReceived, maxNoticesPerSource = 20, 50, 5
	// remoteDenialBytes is the memory reserved for records of denials that other nodes report. It is subtracted from
	// the memory for local denials.
	remoteDenialBytes = 3 << 20
)

// denialNotice is the message in which a node reports that it denied ingress from a pod on another node.
type denialNotice struct {
	Protocol    uint8          `json:"protocol"`
	Source      netip.AddrPort `json:"source"`
	Destination netip.AddrPort `json:"destination"`
	Decision    flow.Decision  `json:"why"`

	receivedAt time.Time
	senderNode string
}

// notifySourceNodes sends a denial notice for each connection from a remote pod that this node denied at ingress. The
// notice goes to the source pod's node. Notices beyond the per-batch limits are dropped, so the pods with the
// fewest denials come first.
func (o *Observer) notifySourceNodes(events []flow.KernelEvent, records []flow.Record) {
	if o.SendNotice == nil {
		return
	}
	order, deniedByPod := make([]int, len(events)), map[netip.Addr]int{}
	for i, e := range events {
		order[i] = i
		deniedByPod[e.Source.Addr()]++
	}
	slices.SortStableFunc(order, func(a, b int) int { return deniedByPod[events[a].Source.Addr()] - deniedByPod[events[b].Source.Addr()] })
	sent, sentByPod := 0, map[netip.Addr]int{}
	for _, i := range order {
		r := records[i]
		if r.Verdict != flow.Denied || r.Direction != flow.Ingress || r.Decision == nil || r.Stray != "" || r.Source.Owner == nil || r.Source.Pod == "" || r.Source.Node == o.Node {
			continue
		}
		e := events[i]
		if sentByPod[e.Source.Addr()]++; sentByPod[e.Source.Addr()] > maxNoticesPerSource {
			continue
		}
		notice, err := json.Marshal(denialNotice{Protocol: e.Protocol, Source: e.Source, Destination: e.Destination, Decision: *r.Decision})
		if err != nil || sent == maxNoticesSent {
			return
		}
		sent++
		o.SendNotice(e.Source.Addr(), notice)
	}
}

// ReceiveNotice handles a notice from another node that it denied a connection from a local pod. It ignores malformed
// notices, notices beyond the per-batch limits, and notices whose destination is outside senderPodCIDRs.
func (o *Observer) ReceiveNotice(node string, senderPodCIDRs []netip.Prefix, notice []byte) {
	if !o.canAcceptNotice(node) {
		return
	}
	n := denialNotice{receivedAt: time.Now(), senderNode: node}
	within := func(all []netip.Prefix, a netip.AddrPort) bool {
		return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a.Addr()) })
	}
	if json.Unmarshal(notice, &n) != nil || !within(senderPodCIDRs, n.Destination) || !isPrintable(n.Decision) {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if within(o.podCIDRs, n.Source) {
		o.pendingNotices = append(o.pendingNotices, n)
		o.eventsQueued.Notify()
	}
}

// canAcceptNotice reports whether another notice from node fits in the current batch.
func (o *Observer) canAcceptNotice(node string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	fromNode := 0
	for _, n := range o.pendingNotices {
		if n.senderNode == node {
			fromNode++
		}
	}
	return o.remoteDenied != nil && len(o.pendingNotices) < maxNoticesReceived && fromNode < maxNoticesPerSource
}

// isPrintable reports whether the text fields of d are safe to print to a terminal.
func isPrintable(d flow.Decision) bool {
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	return !slices.ContainsFunc(append([]string{d.Tier, d.Policy, d.Reason}, d.IsolatedBy...), func(s string) bool { return strings.ContainsFunc(s, unprintable) })
}

// recordRemoteDenials converts the received notices to flow records. It reports whether it must run again even without
// new notices.
func (o *Observer) recordRemoteDenials(ctx context.Context) (more bool) {
	o.mu.Lock()
	notices := o.pendingNotices
	o.pendingNotices = nil
	o.mu.Unlock()
	if len(notices) > 0 {
		o.readDelayedEvents(ctx, maxDrainWait) // the conntrack event of a denied connection has its Service
		clusters := make([]policy.Cluster, len(notices))
		err := o.WithCompiler(ctx, func(c *compile.Compiler) {
			for i, n := range notices {
				clusters[i] = c.WithPeer(c.WithPeer(c.ClusterSubset(), n.Source.Addr()), n.Destination.Addr())
			}
		})
		if err != nil {
			return false // the agent is shutting down
		}
		if all := o.storeRemoteDenials(notices, clusters); o.Sink != nil {
			o.Sink.DeniedRemotely(all)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.remoteDenied != nil && o.remoteDenied.ring.FlushDue(time.Now())
}

func (o *Observer) storeRemoteDenials(notices []denialNotice, clusters []policy.Cluster) (all []Observation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, n := range notices {
		connection := flow.Connection{Protocol: n.Protocol, Source: n.Source, Destination: n.Destination}
		r := flow.Record{
			Time: n.receivedAt, Node: n.senderNode, FromNotice: true, Direction: flow.Ingress, Verdict: flow.Denied, Protocol: connection.ProtocolName(),
			Source: o.builder.resolveEndpoint(n.Source, clusters[i]), Destination: o.builder.resolveEndpoint(n.Destination, clusters[i]), Decision: o.builder.remoteDecisionPool.intern(n.Decision),
			Service: o.recentServices.lookup(connection),
		}
		o.setServiceName(&r)
		o.remoteDenied.ring.Add(r)
		all = append(all, Observation{Record: r, Connection: connection, Cluster: clusters[i]})
	}
	return all
}
