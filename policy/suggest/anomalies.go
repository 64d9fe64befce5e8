package suggest

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/software"
)

const (
	// shortConnectionDuration is the duration below which a single connection counts as a one-off. It must exceed two
	// minutes, because conntrack keeps a closed connection for that long.
	shortConnectionDuration = 5 * time.Minute
	// Traffic between two endpoints counts as a port scan if it uses at least manyPortsThreshold ports, each at most
	// maxScanAttempts times. Separately, a rule with more than manyPortsThreshold ports gets a port range instead.
	manyPortsThreshold, maxScanAttempts = 10, 2
)

// Reasons for leaving out connections.
const (
	reasonPortScan = "this looks like a port scan"
	reasonOneOff   = "only one connection was recorded"
	reasonNoLabel  = " has no label that a policy could select" // follows a workload's name
)

// cannotAllowReason returns the reason why a new policy cannot or should not allow t, or "" if there is none. As a side
// effect, it deletes the connections that the current policies deny from t.samples.
func (cs *clusterSnapshot) cannotAllowReason(t *trafficGroup) string {
	if t.scan {
		return reasonPortScan
	}
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		// The client's history has the server's denials, but only a reply shows that the server allowed a connection.
		if t.denied[d] > 0 && t.allowed[d] == 0 && !(t.deniedByPeer && t.gotReply) {
			return strings.TrimSuffix("it was denied: "+t.denialReason, ": ")
		}
	}
	if t.unattributedReason != "" {
		return t.unattributedReason
	}
	for _, p := range []endpoint{t.from, t.to} {
		// A policy by namespace needs a selector only for the server of clients that are not pods.
		needsSelector := !cs.byNamespace || t.from.workload == nil
		if p.workload != nil && p.selector == nil && needsSelector {
			return p.displayName() + reasonNoLabel
		}
	}
	if protocolOf(t.protocol) == 0 {
		return "only a rule for all ports would allow " + t.protocol
	}
	denial := cs.denialOf(t, t.samples)
	if maps.DeleteFunc(t.samples, func(_ sampleKey, s flowSample) bool { return !cs.decide(s, cs.limitsFor(t)).Allowed }); len(t.samples) == 0 {
		return "current policies deny it: " + denial
	}
	return ""
}

// trafficStats holds the counts used to detect one-off connections and port scans.
type trafficStats struct {
	// number of connections, by generalized key
	similarCount map[trafficKey]uint64
	// number of briefly used ports, by pair of endpoints
	scannedPortCount map[trafficKey]int
}

func newTrafficStats(all []*trafficGroup) trafficStats {
	h := trafficStats{map[trafficKey]uint64{}, map[trafficKey]int{}}
	for _, t := range all {
		h.similarCount[t.generalize()] += t.count()
		if t.mayBeForwarded() && !t.from.isExternal() {
			h.similarCount[t.fromAnyNode()] += t.count()
		}
		if t.mayBePortScan() {
			h.scannedPortCount[trafficKey{from: t.from, to: t.to}]++
		}
	}
	return h
}

// mayBePortScan reports whether t has so few and such short connections that it could be part of a port scan.
func (t *trafficGroup) mayBePortScan() bool {
	return t.port != 0 && t.count() <= maxScanAttempts && !t.isRegular()
}

// isRegular reports whether t has a long-lived connection, or a traffic history shows that it repeats.
func (t *trafficGroup) isRegular() bool {
	return t.repeated || t.longLived || t.maxDuration >= shortConnectionDuration
}

// generalize returns the key under which similar traffic is counted. All external clients are treated as one endpoint,
// and so are all external servers in the same IPv4 /16 or IPv6 /32.
func (k trafficKey) generalize() trafficKey {
	if k.from.isExternal() {
		k.from = endpoint{}
	}
	if k.to.isExternal() {
		k.to.address = providerNetwork(k.to.address).Addr()
	}
	return k
}

// fromAnyNode returns the key under which the connections of all nodes are counted, because a load balancer spreads its
// clients over the nodes.
func (k trafficKey) fromAnyNode() trafficKey {
	k.from = anyNode(netip.IPv4Unspecified())
	return k
}

// providerNetwork returns the IPv4 /16 or IPv6 /32 of a, whose hosts probably have one provider.
func providerNetwork(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, 32).Masked()
	}
	return netip.PrefixFrom(a, 16).Masked()
}

// isExternal reports whether the endpoint is not a workload, a node or the API server.
func (e endpoint) isExternal() bool { return e.workload == nil && e.node == "" && !e.apiServer }

// neverGotReply reports whether no connection of t has worked. Some UDP clients expect no reply.
func (t *trafficGroup) neverGotReply() bool {
	return t.missedReply && !t.gotReply && !t.longLived && protocolOf(t.protocol) != identity.UDP
}

// anomalyReason returns a reason if t went unanswered or looks like a port scan, and otherwise "".
func (s trafficStats) anomalyReason(t *trafficGroup) string {
	switch {
	case t.neverGotReply():
		return "the destination did not respond"
	case t.mayBePortScan() && s.scannedPortCount[trafficKey{from: t.from, to: t.to}] >= manyPortsThreshold:
		return reasonPortScan
	}
	return ""
}

// oneOffReason returns a reason to leave out t if t is a single short connection, which may have been a manual test. It
// returns "" for DNS and for traffic from Jobs, which normally run only once.
func (s trafficStats) oneOffReason(t *trafficGroup) string {
	if s.similarCount[t.generalize()] > 1 || t.isRegular() || t.isDNS() || t.from.workload != nil && t.from.isJob() {
		return ""
	}
	if t.mayBeForwarded() && s.similarCount[t.fromAnyNode()] > 1 {
		return ""
	}
	return reasonOneOff
}

// applyOneOffRule returns oneOffReason, unless the single connection may be a regular one. It then sets
// t.oneOffException. The exception applies to a pooled connection, to one from a known ingress controller to any
// Service, and to one that the history has known for less than ten minutes. A single connection also gets a rule if a
// repair names its client, or if it is between pods and the policies are by namespace.
func (cs *clusterSnapshot) applyOneOffRule(t *trafficGroup, stats trafficStats) string {
	isBetweenPods := t.from.workload != nil && t.to.workload != nil
	switch reason := stats.oneOffReason(t); {
	case reason == "", cs.byNamespace && isBetweenPods, cs.hasNamedClients() && cs.repairsClient(t.from):
	case cs.isPooled(t):
		t.oneOffException = "such a client can send all requests over one connection"
	case t.recent:
		t.oneOffException = "the history cannot tell yet whether that connection is still open"
	default:
		return reason
	}
	return ""
}

// isPooled reports whether t is a proxy's connection to the backend of a route, the API server's to a webhook, or a
// watch of the API server. Those clients pool their connections, so a single one may have carried all requests.
func (cs *clusterSnapshot) isPooled(t *trafficGroup) bool {
	switch {
	case t.to.apiServer && t.from.workload != nil:
		return slices.ContainsFunc(t.from.pods, func(p identity.Pod) bool { return cs.mayWatchAPI[p.Key()] })
	case t.from.apiServer && !t.mayComeFromAnyNode():
		return true
	case t.from.workload != nil && software.IsIngressController(t.from.pods[0].Labels):
		return len(t.frontends) > 0 // the user may be forbidden to list the route
	case t.from.isExternal() || !slices.ContainsFunc(t.frontends, func(f frontend.Port) bool { return f.IsRouted }):
		return false
	case t.from.workload == nil:
		return cs.hasProxyOnNodes
	}
	client := cs.pods[t.from.pods[0].Key()]
	hasOutsideClients := slices.ContainsFunc(cs.frontends, func(f frontend.Port) bool { return f.IsExternal && f.TargetPortOn(client) != 0 })
	return hasOutsideClients || software.HasWord(t.from.displayName(), "ingress", "gateway", "proxy")
}
