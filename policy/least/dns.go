package least

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/software"
	"github.com/kithnet/kith/policy"
)

// unrecordedDNSRule returns a rule for the cluster's DNS servers, if s connects to Services but has no recorded query.
// Such a client has usually resolved its servers before the records begin, and does so again when it restarts.
func (r *Result) unrecordedDNSRule(s *workload) (rule policy.Rule, isNeeded bool) {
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
	i := slices.IndexFunc(r.snapshot.workloads, func(w *workload) bool {
		return w.namespace == "kube-system" && w.pods[0].Labels["k8s-app"] == "kube-dns"
	})
	if !isNeeded || i < 0 || r.snapshot.workloads[i] == s {
		return rule, false
	}
	rule.Name = "DNS; no query was recorded, but a new pod probably resolves its servers"
	rule.Ports = []policy.Port{{Protocol: identity.UDP, First: 53, Last: 53}, {Protocol: identity.TCP, First: 53, Last: 53}}
	rule.Peers, _ = r.snapshot.podPeers(s, []*peerPorts{{endpoint: endpoint{workload: r.snapshot.workloads[i]}}})
	return rule, true
}
