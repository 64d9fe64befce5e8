package observe

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// enforcingTimeout is how long a query for open connections waits for a starting agent to know its pods.
const enforcingTimeout = 3 * time.Second

// withCoverage returns a record with the node's coverage, followed by records and by the open connections that match.
func (o *Observer) withCoverage(ctx context.Context, records []flow.Record, matches flow.Matcher) []flow.Record {
	o.mu.Lock()
	c := flow.Coverage{Since: o.startedAt, Evicted: o.allowed.ring.OldestPosition() > 0, DenialsSince: o.startedAt, Records: len(records)}
	if c.Evicted {
		c.Since = o.allowed.ring.OldestTime()
	}
	if o.denied.ring.OldestPosition() > 0 {
		c.DenialsSince = o.denied.ring.OldestTime()
	}
	failure := o.errorByStream["connections"]
	o.mu.Unlock()
	switch {
	case o.WatchConnections == nil || o.DumpConntrack == nil:
		c.Problem = "the agent records only denials (flows.record: denied)"
	case c.Since.IsZero():
		c.Since, c.Problem = time.Now(), "the agent has not started to record"
	case failure != "":
		c.Problem = "the agent cannot record connections: " + failure
	default:
		open, err := o.listOpen(ctx, matches)
		if err != nil {
			c.Problem = "the agent could not list its open connections: " + err.Error()
		}
		records = markOpen(records, open)
	}
	return slices.Insert(records, 0, flow.Record{Time: time.Now(), Node: o.Node, Coverage: &c})
}

// listOpen returns a record of each open connection that matches and has got a reply.
func (o *Observer) listOpen(ctx context.Context, matches flow.Matcher) (open []flow.Record, err error) {
	waitCtx, cancel := context.WithTimeout(ctx, enforcingTimeout)
	defer cancel()
	if err := o.AwaitEnforcing(waitCtx); err != nil {
		return nil, err
	}
	err = o.ScanOpen(ctx, func(all []Observation) {
		for _, found := range all {
			r := found.Record
			r.AlreadyOpen, r.Count = false, 1
			if found.Answered && !found.MayBeProbe && !hasDeletedPeer(found) && matches(&r) {
				open = append(open, r)
			}
		}
	})
	return open, err
}

// hasDeletedPeer reports whether one end of a conntrack entry is a pod IP without a pod. Such an entry remains for days
// if the pod was deleted without closing the connection.
func hasDeletedPeer(o Observation) bool {
	return isUnownedPodIP(o.Source, o.Cluster.Nodes) || isUnownedPodIP(o.Destination, o.Cluster.Nodes)
}

// markOpen sets Open in the newest record of each open connection's kind, and appends the open connections that have no
// record. A conntrack entry does not show whether a UDP exchange has ended, so a recorded one is not marked.
func markOpen(records, open []flow.Record) []flow.Record {
	type kind struct {
		direction                   flow.Direction
		protocol, clientPod, domain string
		client                      netip.Addr
		server                      netip.AddrPort
	}
	kindOf := func(r flow.Record) kind {
		k := kind{direction: r.Direction, protocol: r.Protocol, domain: r.Destination.Domain, client: r.Source.Address, server: netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)}
		if r.Source.Owner != nil {
			k.clientPod = r.Source.Pod
		}
		return k
	}
	newest := map[kind]int{}
	for i, r := range records {
		if r.Verdict == flow.Allowed {
			newest[kindOf(r)] = i
		}
	}
	for _, r := range open {
		if i, isRecorded := newest[kindOf(r)]; isRecorded {
			records[i].Open = r.Protocol == "TCP" || r.Protocol == "SCTP"
			continue
		}
		r.Open = true
		records = append(records, r)
	}
	return records
}
