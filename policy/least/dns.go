package least

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/software"
	"github.com/kithnet/kith/policy"
)

func (w *workload) isClusterDNS() bool {
	return w.namespace == "kube-system" && w.pods[0].Labels["k8s-app"] == "kube-dns"
}

func dnsPorts() []policy.Port {
	return []policy.Port{{Protocol: identity.UDP, First: 53, Last: 53}, {Protocol: identity.TCP, First: 53, Last: 53}}
}

// clusterDNSRule returns the ingress rule of a DNS server, which admits every pod.
func clusterDNSRule(ports []policy.Port) policy.Rule {
	return policy.Rule{Name: "cluster DNS", Ports: ports, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}}
}

// unrecordedDNSRule returns the rule for DNS that s needs in direction d although no query was recorded.
func (r *Result) unrecordedDNSRule(s *workload, d policy.Direction) (rule policy.Rule, isNeeded bool) {
	if d == policy.Egress {
		return r.unrecordedDNSClientRule(s)
	}
	isQueryOfPod := func(t *trafficGroup) bool { return t.to.workload == s && t.peerKindFor(d) == dnsPeers }
	return clusterDNSRule(dnsPorts()), s.isClusterDNS() && !slices.ContainsFunc(r.allowedTraffic, isQueryOfPod)
}

// unrecordedDNSClientRule returns a rule for the cluster's DNS servers, if s connects to Services but has no recorded
// query. Such a client has usually resolved its servers before the records begin, and does so again when it restarts.
func (r *Result) unrecordedDNSClientRule(s *workload) (rule policy.Rule, isNeeded bool) {
	for _, t := range r.allowedTraffic {
		if t.from.workload != s {
			continue
		}
		if t.isDNS() {
			return rule, false
		}
		mayUseHeadlessName := len(t.frontends) > 0 && !software.DialsPodIPs(s.pods[0].Labels)
		isNeeded = isNeeded || mayUseHeadlessName || t.to.workload != nil && t.viaService
	}
	i := slices.IndexFunc(r.snapshot.workloads, (*workload).isClusterDNS)
	if !isNeeded || i < 0 || r.snapshot.workloads[i] == s {
		return rule, false
	}
	rule.Name = "DNS; no query was recorded, but a new pod probably resolves its servers"
	rule.Ports = dnsPorts()
	rule.Peers, _ = r.snapshot.podPeers(s, []*peerPorts{{endpoint: endpoint{workload: r.snapshot.workloads[i]}}})
	return rule, true
}
