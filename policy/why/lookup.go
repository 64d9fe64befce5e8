package why

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
)

// Lookup is a domain name that must be resolved before a connection can be traced, and the client that resolves it.
type Lookup struct {
	Name string
	// Service is set if Name is the externalName of that Service. The client then queries the Service's own name.
	Service identity.PodKey
	// OfSource is true if Name is the connection's source. The client is then the destination.
	OfSource bool
	// Node is the client's node. It is empty if the client is not a known pod or node.
	Node string
	// Pod is the client, or nil if the client is the node itself. Addresses holds the client's IPs.
	Pod       *Pod
	Addresses []netip.Addr
}

// Lookup returns the name that the caller must resolve, if there is one. The caller stores the result in the Target,
// and calls [Snapshot.FindPath] again.
func (trace Trace) Lookup() (l Lookup, needed bool) { return trace.lookup, trace.lookup.Name != "" }

func (snap Snapshot) isUnresolved(t Target) bool {
	_, isDomain := snap.domain(t)
	return isDomain && len(t.ResolvedIPs) == 0
}

// planLookup completes trace for a connection with an unresolved domain name at one end. The first running pod, or the
// node, at the other end is the client.
func (snap Snapshot) planLookup(trace Trace) (Trace, error) {
	l := Lookup{OfSource: snap.isUnresolved(trace.query.From)}
	domain, client, clientHop := trace.query.To, trace.query.From, HopSource
	if l.OfSource {
		domain, client, clientHop = client, domain, HopDestination
	}
	if l.Name, _ = snap.domain(domain); domain.Kind == kindService {
		l.Service = identity.PodKey{Namespace: domain.Namespace, Name: domain.Name}
	}
	if !snap.isUnresolved(client) {
		all, reason, err := snap.resolveTarget(client)
		if err != nil || reason != "" {
			return trace.blockedAt(clientHop, reason), err
		}
		for _, e := range all {
			if e.pod == all[0].pod && e.node == all[0].node && e.unassignedKind == "" {
				l.Node, l.Pod = e.node, e.pod
				l.Addresses = append(l.Addresses, e.address)
			}
		}
	}
	reason := l.Name + " was not resolved"
	trace.lookup, trace.failedHops = l, []Hop{{Kind: HopDNS, Verdict: Unclear, Summary: reason, cause: reason}}
	return trace, nil
}

// resolvedPaths returns the paths to all IPs of a domain name. Each IP may belong to a Service, a pod, a node or an
// external host. If there is no path, it returns the hop at which the connection stops.
func (snap Snapshot) resolvedPaths(q Query, from []endpoint) (all []connectionPath, end Hop, err error) {
	staysLocal := func(a netip.Addr) bool { return a.IsLoopback() || a.IsUnspecified() }
	addresses := slices.DeleteFunc(slices.Clone(q.To.ResolvedIPs), staysLocal)
	if len(addresses) == 0 {
		return nil, end, fmt.Errorf("%s resolves to %s: traffic to it never leaves the pod or node", q.To.Name, q.To.ResolvedIPs[0])
	}
	for _, a := range addresses {
		paths, hop, err := snap.findPaths(Query{From: q.From, To: Target{Address: a}, Port: q.Port}, from)
		if err != nil {
			return nil, hop, err
		}
		// The reason for an IP of the source's family explains more than that for the other family.
		if end.Kind == "" || slices.ContainsFunc(from, func(e endpoint) bool { return e.address.Is4() == a.Is4() }) {
			end = hop
		}
		all = append(all, paths...)
	}
	return all, end, nil
}
