package observe

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/peercidrs"
)

const (
	// maxOpenConnections limits the distinct connections of one scan. maxExternalClients limits the clients outside the
	// cluster that a scan lists for one server port.
	maxOpenConnections = 1 << 13
	maxExternalClients = 64

	causeOpenConnections = "this is a lower bound; not all connections that were open when the agent started could be listed"
)

// errTooManyOpenConnections is returned by an incomplete scan.
var errTooManyOpenConnections = errors.New("the node has too many distinct open connections to list")

// recordOpenConnections records the connections that were opened before the agent started.
func (o *Observer) recordOpenConnections(ctx context.Context) {
	if o.AwaitEnforcing(ctx) != nil {
		return
	}
	err := o.ScanOpen(ctx, func(all []Observation) {
		o.mu.Lock()
		defer o.mu.Unlock()
		for _, open := range all {
			if !open.MayBeProbe {
				o.allowed.ring.AddOpen(open.Record)
			}
		}
	})
	if err != nil && ctx.Err() == nil {
		o.Log.Warn("failed to record the connections that are already open", "error", err)
		o.mu.Lock()
		o.allowed.ring.AddLoss(flow.Record{Time: time.Now(), Node: o.Node, Verdict: flow.Allowed, Lost: 1, LossCause: causeOpenConnections})
		o.mu.Unlock()
	}
	o.connectionsQueued.Notify() // the record loop ends the merge windows and wakes the readers
}

// ScanOpen calls handle with the open connections of local pods, in batches. Of connections that differ only in the
// client's port, it passes the one with the lowest port. It skips connections that the policies now deny. After an
// error, some connections are missing.
func (o *Observer) ScanOpen(ctx context.Context, handle func([]Observation)) error {
	scan := o.newOpenScan()
	if err := o.DumpConntrack(scan.add); err != nil {
		return err
	}
	builder := newRecordBuilder(o.Options)
	builder.answerExpired = nil // an open connection may be older than the expiry
	for keys := range slices.Chunk(slices.Collect(maps.Keys(scan.found)), maxFlowsPerQuery) {
		var clusters []policy.Cluster
		if err := o.WithCompiler(ctx, func(c *compile.Compiler) { clusters = clustersOf(c, keys) }); err != nil {
			return err
		}
		var all []Observation
		for i, key := range keys {
			c := scan.found[key]
			r := builder.build(flow.Allowed, flow.KernelEvent{At: time.Now(), Direction: key.Direction, Connection: c.Connection}, clusters[i])
			if r.AlreadyOpen = true; r.PolicyVerdict != "" || r.Decision == nil { // without Decision, the local pod is unknown
				continue
			}
			o.setServiceName(&r)
			if r.Stray = strayOf(flow.KernelEvent{Connection: c.Connection}, r, clusters[i].Nodes); r.Stray != "" {
				continue
			}
			open := Observation{Record: r, Connection: c.Connection, Cluster: clusters[i], Answered: c.Answered}
			open.MayBeProbe = isFromNode(c.Source.Addr(), scan.nodeIPs) && scan.localPods[c.Destination.Addr()].mayBeProbedBy(c.Connection)
			if key.Direction == flow.Ingress && r.Source.Owner == nil {
				open.OtherClientCIDRs = scan.external[c.Destination].others
			}
			all = append(all, open)
		}
		handle(all)
	}
	return scan.err
}

// openScan collects the distinct open connections of local pods.
type openScan struct {
	podCIDRs  []netip.Prefix
	nodeIPs   []netip.Addr
	isLookup  func(flow.Connection) bool
	localPods map[netip.Addr]LocalPod
	// clusterCIDRs has the pod CIDRs and IPs of all nodes, and clusterBits their distinct prefix lengths.
	clusterCIDRs map[netip.Prefix]bool
	clusterBits  []int

	found    map[flow.KernelEvent]flow.ConntrackEntry // by dedupKey
	external map[netip.AddrPort]externalClients
	err      error
}

// externalClients counts the listed external clients of one server, and has CIDRs that contain the others.
type externalClients struct {
	listed int
	others []netip.Prefix
}

func (o *Observer) newOpenScan() *openScan {
	o.mu.Lock()
	s := &openScan{
		podCIDRs: o.podCIDRs, nodeIPs: o.nodeIPs,
		clusterCIDRs: map[netip.Prefix]bool{}, found: map[flow.KernelEvent]flow.ConntrackEntry{}, external: map[netip.AddrPort]externalClients{},
	}
	nodes := o.nodes
	o.mu.Unlock()
	s.isLookup = o.isLookup
	if o.LocalPods != nil {
		s.localPods = o.LocalPods()
	}
	for _, n := range nodes {
		cidrs := slices.Clone(n.PodCIDRs)
		for _, ip := range n.AllIPs() {
			cidrs = append(cidrs, netip.PrefixFrom(ip, ip.BitLen()))
		}
		for _, cidr := range cidrs {
			if s.clusterCIDRs[cidr.Masked()] = true; !slices.Contains(s.clusterBits, cidr.Bits()) {
				s.clusterBits = append(s.clusterBits, cidr.Bits())
			}
		}
	}
	return s
}

func (s *openScan) add(c flow.ConntrackEntry) {
	if !c.Open || s.isLookup(c.Connection) || s.localPods == nil && slices.Contains(s.nodeIPs, c.Source.Addr()) {
		return
	}
	for direction, ip := range map[flow.Direction]netip.Addr{flow.Egress: c.Source.Addr(), flow.Ingress: c.Destination.Addr()} {
		if !isLocalPodIP(ip, s.podCIDRs, s.nodeIPs) {
			continue
		}
		key := dedupKey(flow.KernelEvent{Direction: direction, Connection: c.Connection})
		known, isKnown := s.found[key]
		switch {
		case isKnown:
			if c.Source.Port() < known.Source.Port() {
				known.Connection = c.Connection
			}
			known.Answered = known.Answered || c.Answered
			s.found[key] = known
		case direction == flow.Ingress && !s.admitClient(c.Connection):
		case len(s.found) == maxOpenConnections:
			s.err = errTooManyOpenConnections
		default:
			s.found[key] = c
		}
	}
}

// admitClient reports whether to list a new client. If not, it adds the client to the server's other clients.
func (s *openScan) admitClient(c flow.Connection) bool {
	client := c.Source.Addr()
	if slices.ContainsFunc(s.clusterBits, func(bits int) bool { return s.clusterCIDRs[netip.PrefixFrom(client, bits).Masked()] }) {
		return true
	}
	clients := s.external[c.Destination]
	admit := clients.listed < maxExternalClients
	if admit {
		clients.listed++
	} else if host := netip.PrefixFrom(client, client.BitLen()); !peercidrs.Covers(clients.others, host) {
		clients.others = peercidrs.Merge(append(clients.others, host))
	}
	s.external[c.Destination] = clients
	return admit
}
