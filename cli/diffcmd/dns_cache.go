package diffcmd

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// lostDNS returns a query of unknown effect for each workload that loses access to the cluster's DNS, and that may use
// names although it has no recorded query. Queries to NodeLocal DNSCache bypass conntrack, so they are never recorded,
// and every client in a cluster with the cache may use names. If the command finds no pod of the cache, only
// connections to Services and domains count.
func (e evaluation) lostDNS() (unknown []Connection) {
	isDone := map[string]bool{}
	for _, x := range e.traffic.Records {
		if x.Destination.Port == policy.DNSPort && x.Destination.QualifiedPodName() != "" && x.Verdict == flow.Allowed {
			isDone[output.EndpointName(x.Source)] = true
		}
	}
	for _, x := range slices.Backward(e.traffic.Records) {
		client := output.EndpointName(x.Source)
		mayUseName := e.hasDNSCache || x.Destination.Domain != "" || x.ServiceName != "" && !x.Destination.APIServer
		if !mayUseName || x.Direction != flow.Egress || x.Verdict != flow.Allowed || x.Source.QualifiedPodName() == "" || isDone[client] {
			continue
		}
		isDone[client] = true
		isLost := func(cache netip.Addr) bool {
			return mayQueryCache(e.before, x.Source, cache) && !mayQueryCache(e.after, x.Source, cache)
		}
		if !policy.IsDNSPod(x.Source.Namespace, x.Source.Labels[policy.DNSLabel]) && slices.ContainsFunc(usualCacheIPs(), isLost) {
			unknown = append(unknown, Connection{
				From: client, To: "DNS", Port: policy.DNSPort, Protocol: identity.UDP.String(), Count: 1, Last: x.Time, FromHistory: x.Summary != nil,
				Uncertainty: "it may use names, and no rule allows the cluster's DNS; queries to a cache on the node are not recorded",
			})
		}
	}
	return unknown
}

// usualCacheIPs returns the link-local IPs that Kubernetes' manual and Kubespray give to NodeLocal DNSCache, and the IP
// of kubeadm's DNS Service, which the cache takes over.
func usualCacheIPs() []netip.Addr {
	return []netip.Addr{netip.MustParseAddr("169.254.20.10"), netip.MustParseAddr("169.254.25.10"), netip.MustParseAddr("10.96.0.10")}
}

// mayQueryCache reports whether the policies let a recorded pod query NodeLocal DNSCache at an IP.
func mayQueryCache(c policy.Cluster, client flow.Endpoint, cache netip.Addr) bool {
	pod := identity.Pod{Namespace: client.Namespace, Name: client.Pod, Labels: client.Labels, Addresses: []netip.Addr{client.Address}}
	c.DNS, c.Pods = new(c.ClusterDNS()), []identity.Pod{pod}
	query := policy.Flow{Source: client.Address, Destination: cache, Protocol: identity.UDP, Port: policy.DNSPort, Untracked: true}
	return policy.Decide(c, query).Allowed
}
