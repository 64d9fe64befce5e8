package reset

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
)

// Verdict is what this node's policies mean for an open connection.
type Verdict int

// The verdicts.
const (
	Allowed      Verdict = iota
	Denied               // the denial lasts until someone changes an object
	Undecided            // the denial may end by itself
	PeerUnknown          // the other end has a pod IP without an identity, which may still arrive
	PeerReleased         // the other end's node has deleted its pod
)

// View is what a node knows about the two ends of a flow.
type View struct {
	policy.Cluster                       // the result of compile.Compiler.ClusterSubset, with the client's DNS answers
	AttachedIPs      map[netip.Addr]bool // the result of compile.Compiler.AttachedIPs
	OwnIPs           map[netip.Addr]bool // of all of the node's interfaces
	IsReleased       bool                // an end's IP was released on another node
	HasPendingLabels bool                // a label change of either pod, or of its namespace, is not applied yet
	Now              time.Time
}

// Evaluate returns the verdict for a flow. It considers only the policies of local pods.
func (v View) Evaluate(f policy.Flow) Verdict {
	decided := policy.DecideWithPending(v.asEnforced(f), f)
	deniesEgress := v.AttachedIPs[f.Source] && !decided.Egress.Allowed
	deniesIngress := v.AttachedIPs[f.Destination] && !decided.Ingress.Allowed
	switch {
	case v.isUnregistered(f.Source) || v.isUnregistered(f.Destination):
		return Undecided
	case !deniesEgress && !deniesIngress:
		return Allowed
	case v.IsReleased:
		return PeerReleased
	case v.HasPendingLabels || v.hasTrial():
		return Undecided
	case v.isUnknownPodIP(f.Source) || v.isUnknownPodIP(f.Destination):
		return PeerUnknown
	}
	return Denied
}

// asEnforced returns the cluster, corrected for the two ways in which a real connection can differ from what
// policy.Decide predicts. A node has IPs that its Node does not list. And another node's IP is not always translated to
// its mesh IP, for example on the way to a host port.
func (v View) asEnforced(f policy.Flow) policy.Cluster {
	c := v.Cluster
	own := slices.DeleteFunc([]netip.Addr{f.Source, f.Destination}, func(a netip.Addr) bool { return !v.OwnIPs[a] })
	if len(own) == 0 && c.ObservedSource(f.Source, f.Destination) == f.Source {
		return c
	}
	c.Nodes = slices.Clone(c.Nodes)
	for i, n := range c.Nodes {
		c.Nodes[i].SecondaryIPs = slices.Concat(n.SecondaryIPs, own) // read only for the node of the policy's subject
		if slices.Contains(n.Addresses, f.Source) {
			c.Nodes[i].MeshIPs = nil
		}
	}
	return c
}

// isUnregistered reports whether a is the IP of a local pod, and the API server lacks that pod or this node.
func (v View) isUnregistered(a netip.Addr) bool {
	if _, isAttached := v.AttachedIPs[a]; !isAttached {
		return false
	}
	return !v.hasPod(a) || !slices.ContainsFunc(v.Nodes, func(n policy.Node) bool { return supernet.AnyContains(n.PodCIDRs, a) })
}

func (v View) hasPod(a netip.Addr) bool {
	return slices.ContainsFunc(v.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, a) })
}

func (v View) isUnknownPodIP(a netip.Addr) bool {
	return !v.hasPod(a) && slices.ContainsFunc(v.Nodes, func(n policy.Node) bool { return supernet.AnyContains(n.PodCIDRs, a) && !slices.Contains(n.MeshIPs, a) })
}

// hasTrial reports whether a policy of either pod will expire or return unless kith policy apply is confirmed.
func (v View) hasTrial() bool {
	return slices.ContainsFunc(slices.Concat(v.Policies, v.Audited), func(p policy.Policy) bool {
		return p.OnTrial && slices.ContainsFunc(p.Window.Boundaries(), v.Now.Before)
	})
}
