package suggest

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/software"
)

func (w *workload) isClusterDNS() bool {
	return policy.IsDNSPod(w.namespace, w.pods[0].Labels[policy.DNSLabel])
}

func dnsPorts() []policy.Port {
	return []policy.Port{{Protocol: identity.UDP, First: 53, Last: 53}, {Protocol: identity.TCP, First: 53, Last: 53}}
}

// dnsServers returns the peer for the cluster's DNS servers, with the label that they have in this cluster.
func (cs *clusterSnapshot) dnsServers() policy.Peer {
	value := policy.DNSLabelValue
	if cs.dnsWorkload != nil {
		value = cs.dnsWorkload.pods[0].Labels[policy.DNSLabel]
	}
	return policy.Peer{Namespaces: namespaceNamed(policy.DNSNamespace), Pods: labels.SelectorFromSet(labels.Set{policy.DNSLabel: value})}
}

// clusterDNSRule returns the ingress rule of a DNS server, which admits every pod. A pod with hostNetwork has its
// node's IP, and may ask rarely: a CSI plugin resolves its server only to mount a volume.
func (r *Result) clusterDNSRule(ports []policy.Port) rule {
	cs := r.snapshot
	dns := widenedRule(policy.Rule{Ports: ports, Peers: []policy.Peer{everyPodPeer()}}, "cluster DNS, because any pod may resolve a name, including one with hostNetwork")
	otherNodes := cs.nodesOutsideCIDRs([]netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()})
	for _, cidr := range outermost(slices.Concat(cs.nodeCIDRs, otherNodes)) {
		dns.Peers = append(dns.Peers, policy.Peer{Block: cs.blockOutsidePods(cidr)})
	}
	if len(cs.nodeCIDRs) == 0 || len(otherNodes) > 0 {
		r.addNote("the rule for cluster DNS admits pods with hostNetwork only on the nodes that are known today; pass --node-cidr with all their networks to cover new ones")
	}
	return dns
}

// unrecordedDNSRule returns the rule for DNS that s needs in direction d although no query was recorded.
// members is the result of memberTraffic.
func (r *Result) unrecordedDNSRule(s *workload, d policy.Direction, members []*trafficGroup) (dns rule, isNeeded bool) {
	if d == policy.Egress {
		return r.unrecordedDNSClientRule(s, members)
	}
	isQueryOfPod := func(t *trafficGroup) bool { return t.to.workload == s && t.peerKindFor(d) == dnsPeers }
	if !s.isClusterDNS() || slices.ContainsFunc(r.allowedTrafficOf[s], isQueryOfPod) {
		return dns, false
	}
	return r.clusterDNSRule(dnsPorts()), true
}

// unrecordedDNSClientRule returns a rule for the cluster's DNS servers, if s connects to Services but has no recorded
// query. Such a client has usually resolved its servers before the records begin, and does so again when it restarts.
// With NodeLocal DNSCache, whose queries are not recorded, every client may use names. The members of a StatefulSet
// find each other by name.
func (r *Result) unrecordedDNSClientRule(s *workload, members []*trafficGroup) (dns rule, isNeeded bool) {
	isTightened := r.snapshot.isTightened(s, policy.Egress)
	isNeeded = len(members) > 0
	for _, t := range r.allowedTrafficOf[s] {
		if t.from.workload != s {
			continue
		}
		if t.isDNS() && t.to.workload != nil {
			return dns, false
		}
		// Tightening does not take DNS from a client of other pods, even if no Service is known.
		mayUseName := (len(t.frontends) > 0 || isTightened) && !software.DialsPodIPs(s.pods[0].Labels)
		usesName := r.snapshot.hasDNSCache || t.recordedDomain != "" || t.viaService && !t.to.apiServer
		isNeeded = isNeeded || usesName || t.to.workload != nil && mayUseName
	}
	if !isNeeded || s.isClusterDNS() {
		return dns, false
	}
	servers := []policy.Peer{r.snapshot.dnsServers()}
	if r.snapshot.dnsWorkload != nil {
		servers, _ = r.snapshot.podPeers(s, []*peerPorts{{endpoint: endpoint{workload: r.snapshot.dnsWorkload}}})
	}
	return widenedRule(policy.Rule{Ports: dnsPorts(), Peers: servers}, "DNS; no query was recorded, but a new pod probably resolves its servers"), true
}
