package recorder

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/peercidrs"
)

const (
	// Limits on the pending connections. A port scan passes the flow recorder at up to 1,000 ports per second,
	// but refused connections leave at once. A namespace with fewer than guaranteedPending may exceed maxPending.
	maxPending, maxPendingPerNamespace, guaranteedPending = 2048, 1024, 128
	// replyTimeout is the age from which a connection without a reply counts as unanswered.
	replyTimeout = 2 * time.Second
)

// connectionKey identifies the connections from one client IP to one server port.
type connectionKey struct {
	protocol uint8
	client   netip.Addr
	server   netip.AddrPort
	outgoing bool // the local pod is the client
}

func keyOf(direction flow.Direction, c flow.Connection) connectionKey {
	return connectionKey{c.Protocol, c.Source.Addr(), c.Destination, direction == flow.Egress}
}

// pendingConnections holds new kinds of allowed connections until it is known whether they got a reply. Only then can a
// port scan be told from real use.
type pendingConnections struct {
	entries          map[connectionKey]history.Entry
	countByNamespace map[string]int
}

func newPendingConnections() pendingConnections {
	return pendingConnections{map[connectionKey]history.Entry{}, map[string]int{}}
}

func (p pendingConnections) isFull(namespace string) bool {
	n := p.countByNamespace[namespace]
	return n >= maxPendingPerNamespace || n >= guaranteedPending && len(p.entries) >= maxPending
}

// openConnection identifies a connection across scans of the conntrack table.
type openConnection struct {
	clientPort uint16
	peerHash   uint32 // of the peer pod's name
}

// Observed implements observe.Sink.
func (r *Recorder) Observed(all []observe.Observation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range all {
		e, ok := r.entryOf(o)
		if !ok {
			continue
		}
		n, key := r.namespace(e.Subject.Namespace), keyOf(o.Direction, o.Connection)
		known := n.knownEntry(e)
		waiting, isWaiting := r.pending.entries[key]
		switch {
		case e.Verdict == history.Denied:
			r.record(e, fromEvent)
			if o.Direction == flow.Ingress && o.Source.Owner != nil && o.Source.Node == r.Node {
				r.recordDenialByPeer(o)
			}
		case known != nil:
			e.Subject, e.Peer = known.Subject, known.Peer
			r.record(e, fromEvent)
		case isWaiting && waiting.Key() == e.Key():
			e.Repeated = true
			r.pending.entries[key] = e.Merge(waiting)
		case isWaiting:
			r.record(e, fromEvent)
		case r.pending.isFull(e.Subject.Namespace):
			r.record(e, fromEvent)
			r.extendGap(n, history.CauseOverflow) // the entry may have been taken for part of a scan
		default:
			r.pending.entries[key] = e
			r.pending.countByNamespace[e.Subject.Namespace]++
		}
	}
}

// knownEntry returns the local entry that represents e whether or not it gets a reply, or nil.
func (n *namespaceState) knownEntry(e history.Entry) *localEntry {
	known := n.entries[e.Key()]
	if known == nil {
		e.Answered = true
		general, _ := n.generalizer.generalize(e)
		known = n.entries[general.Key()]
	}
	if known != nil && (known.Answered || known.Repeated && known.Unanswered && known.Protocol == "UDP") {
		return known
	}
	return nil
}

// Ended implements observe.Sink.
func (r *Recorder) Ended(direction flow.Direction, event flow.ConntrackEvent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := keyOf(direction, event.Connection)
	// A repeated entry stays pending when one connection ends unanswered, because another may still get a reply.
	if e, isWaiting := r.pending.entries[key]; isWaiting && (event.FinalStats.Answered || !e.Repeated) {
		e.Answered, e.Unanswered = event.FinalStats.Answered, !event.FinalStats.Answered
		r.recordPending(key, e)
	}
}

// DeniedRemotely implements observe.Sink.
func (r *Recorder) DeniedRemotely(all []observe.Observation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range all {
		r.recordDenialByPeer(o)
	}
}

// recordDenialByPeer records an ingress denial in the history of its client, which is a local pod. The client's users
// may not be able to read the server's history.
func (r *Recorder) recordDenialByPeer(o observe.Observation) {
	if o.Source.Owner == nil || o.Destination.Owner == nil || o.Source.Namespace == o.Destination.Namespace {
		return
	}
	o.Direction, o.Audit = flow.Egress, nil
	if e, ok := r.entryOf(o); ok {
		e.DeniedByPeer = true
		r.record(e, fromEvent)
	}
}

// Lost implements observe.Sink. Lost events may belong to any local pod.
func (r *Recorder) Lost(verdict flow.Verdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range r.placements.on(r.Node, r.Now().Add(-lossUncertainty)) {
		r.extendGap(r.namespace(name), lossCause(verdict))
	}
}

// LostIn implements observe.Sink.
func (r *Recorder) LostIn(namespace string, verdict flow.Verdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.extendGap(r.namespace(namespace), lossCause(verdict))
}

func lossCause(verdict flow.Verdict) history.Cause {
	if verdict == flow.Denied {
		return history.CauseDenialsLost
	}
	return history.CauseEventsLost
}

func (r *Recorder) recordPending(key connectionKey, e history.Entry) {
	delete(r.pending.entries, key)
	if r.pending.countByNamespace[e.Subject.Namespace]--; r.pending.countByNamespace[e.Subject.Namespace] == 0 {
		delete(r.pending.countByNamespace, e.Subject.Namespace)
	}
	r.record(e, fromEvent)
}

// resolveReplies looks up in the conntrack table whether the pending connections have got a reply. It records
// those that have, and those that are at least minAge old.
func (r *Recorder) resolveReplies(minAge time.Duration) {
	r.mu.Lock()
	waiting, now := maps.Clone(r.pending.entries), r.Now()
	r.mu.Unlock()
	if len(waiting) == 0 {
		return
	}
	answered := map[connectionKey]bool{}
	err := r.DumpConntrack(func(c flow.ConntrackEntry) {
		for _, direction := range []flow.Direction{flow.Egress, flow.Ingress} {
			key := keyOf(direction, c.Connection)
			if _, isWaiting := waiting[key]; isWaiting {
				answered[key] = answered[key] || c.Answered
			}
		}
	})
	if err != nil {
		r.Log.Debug("failed to look up replies for the traffic history", "error", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range waiting {
		e, isWaiting := r.pending.entries[key]
		gotReply, isTracked := answered[key]
		if isWaiting && (gotReply || now.Sub(e.FirstSeen) >= minAge) {
			e.Answered, e.Unanswered = gotReply, isTracked && !gotReply
			r.recordPending(key, e)
		}
	}
}

// recordOpen records the connections that are open now. Call it at startup and every history.LongLivedAfter, but not
// concurrently.
func (r *Recorder) recordOpen(ctx context.Context) {
	found := map[connectionKey]openConnection{}
	err := r.ScanOpen(ctx, func(all []observe.Observation) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, o := range all {
			key, current := keyOf(o.Direction, o.Connection), openConnection{clientPort: o.Source.Port}
			if _, peer := subjectAndPeer(o.Record); peer.Owner != nil {
				current.peerHash = hash32(peer.Namespace + "/" + peer.Pod)
			}
			before, wasOpen := r.openBefore[key]
			if wasOpen = wasOpen && before.clientPort == current.clientPort; wasOpen && before != current {
				found[key] = before // the peer is gone without closing the connection, and its IP may have been reused
				continue
			}
			found[key] = current
			if e, ok := r.entryOf(o); ok && e.Peer.Kind != history.KindUnknown && (wasOpen || !o.MayBeProbe) {
				e.LongLived = wasOpen || r.openBefore == nil && o.Answered && o.Protocol == "TCP"
				r.record(e, fromScan)
			}
		}
	})
	if err != nil && ctx.Err() == nil {
		r.Log.Warn("failed to list the open connections for the traffic history", "error", err)
		r.Lost(flow.Allowed)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.openBefore = found
}

func subjectAndPeer(record flow.Record) (subject, peer flow.Endpoint) {
	if record.Direction == flow.Egress {
		return record.Source, record.Destination
	}
	return record.Destination, record.Source
}

// entryOf converts an observation, and notes the labels of its namespaces. It returns false if the local IP belongs to
// no pod, if the pod is its own peer without a Service, or for a stray record.
func (r *Recorder) entryOf(o observe.Observation) (history.Entry, bool) {
	subject, peer := subjectAndPeer(o.Record)
	if subject.Owner == nil || subject.Pod == "" || subject.Address == peer.Address && !o.Service.IsValid() || o.Stray != "" {
		return history.Entry{}, false
	}
	e := history.Entry{
		Subject: endpointOf(subject, o.Cluster), Peer: endpointOf(peer, o.Cluster), Direction: history.Direction(o.Direction), Protocol: o.Protocol,
		Port: o.Destination.Port, Verdict: history.Verdict(o.Verdict), Answered: o.Answered, Repeated: o.Count > 1, FirstSeen: o.Time, LastSeen: o.Time,
		PortNames: portNames(o), DomainExpired: peer.DomainExpired, OtherDomains: strings.Fields(peer.OtherDomains), ViaNode: o.ViaNode,
	}
	if o.ViaNodePort {
		e.NodePort = o.Service
	}
	if o.Audit != nil {
		e.Audit = history.Verdict(o.Audit.Verdict)
	}
	if o.ServiceName != "" {
		e.Services = []string{o.ServiceName}
	}
	if e.Peer.Kind != history.KindWorkload && e.Peer.Kind != history.KindUnknown {
		e.PeerCIDRs = []netip.Prefix{netip.PrefixFrom(ipBlockAddress(peer.Address, o.Cluster), peer.Address.BitLen())}
	}
	if e.Peer.Kind == history.KindExternal && o.Direction == flow.Ingress {
		e.Peer.Name = history.Wildcard
		e.PeerCIDRs = peercidrs.Merge(append(e.PeerCIDRs, o.OtherClientCIDRs...))
	}
	if e.Peer.Kind == history.KindDomain && !e.Valid() { // a DNS name may contain any byte
		e.Peer = history.Endpoint{Kind: history.KindExternal, Name: peer.Address.String()}
	}
	n := r.namespace(subject.Namespace)
	if !e.Valid() {
		r.extendGap(n, overflowCause(e))
		return e, false
	}
	for _, namespace := range o.Cluster.Namespaces {
		r.recordLabels(n, namespace.Name, namespace.Labels)
	}
	return e, true
}

func endpointOf(e flow.Endpoint, cluster policy.Cluster) history.Endpoint {
	inPodCIDR := func(n policy.Node) bool {
		return slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(e.Address) })
	}
	switch {
	case e.Owner != nil && e.Pod != "":
		return history.PodEndpoint(e.Namespace, e.Pod, e.Workload, e.Labels)
	case e.APIServer:
		return history.Endpoint{Kind: history.KindAPIServer}
	case e.Owner != nil:
		return history.Endpoint{Kind: history.KindNode, Name: e.Node}
	case slices.ContainsFunc(cluster.Nodes, inPodCIDR):
		return history.Endpoint{Kind: history.KindUnknown}
	case e.Domain != "":
		return history.Endpoint{Kind: history.KindDomain, Name: e.Domain, Aliases: e.Domains()[1:]}
	}
	return history.Endpoint{Kind: history.KindExternal, Name: e.Address.String()}
}

// ipBlockAddress returns the IP that an ipBlock is compared with: the node's IP if a is a mesh IP, and otherwise a. A
// reader without access to the Nodes could not translate it.
func ipBlockAddress(a netip.Addr, cluster policy.Cluster) netip.Addr {
	for _, n := range cluster.Nodes {
		if slices.Contains(n.MeshIPs, a) {
			return n.NodeIPForMeshIP(a, policy.Accept)
		}
	}
	return a
}

// portNames returns the names that the server pod gives to the connection's port.
func portNames(o observe.Observation) (names []string) {
	for _, pod := range o.Cluster.Pods {
		for _, port := range pod.Ports {
			if port.Number == o.Destination.Port && uint8(port.Protocol) == o.Connection.Protocol && slices.Contains(pod.Addresses, o.Destination.Address) {
				names = append(names, port.Name)
			}
		}
	}
	return names
}
