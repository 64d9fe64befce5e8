package suggest

import (
	"cmp"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// permitDenied permits new rules for connections that the subject's own NetworkPolicies deny in the given directions,
// if Request.IncludeDenied is set.
func (cs *clusterSnapshot) permitDenied(namespace string, subject labels.Selector, directions ...policy.Direction) {
	if !cs.allowsDenied || subject == nil {
		return
	}
	p, all := policy.Policy{Namespace: namespace, Subject: subject}, &policy.Rules{{AllPeers: true, AllPorts: true}}
	if slices.Contains(directions, policy.Ingress) {
		p.Ingress = all
	}
	if slices.Contains(directions, policy.Egress) {
		p.Egress = all
	}
	cs.limitingPolicies = append(cs.limitingPolicies, p)
}

// limitToRepairs keeps a request for denied connections from isolating anything new, if it names no direction and the
// user has already chosen how far to isolate the targets with policies by namespace.
func (r *Result) limitToRepairs(req Request) {
	hasChosen := slices.ContainsFunc(req.Targets, func(t Target) bool {
		return slices.ContainsFunc(slices.Collect(maps.Keys(req.NamespacePolicies)), func(n policy.Name) bool { return n.Namespace == t.Namespace })
	})
	if !req.IncludeDenied || !hasChosen {
		return
	}
	if r.snapshot.onlyRepairs = len(req.Directions) > 1; r.snapshot.onlyRepairs {
		r.addNote("--denied isolates nothing new beside policies by namespace, unless you pass either --ingress or --egress")
	}
	if !req.ByNamespace {
		r.addNote("--denied keeps the policies by namespace; to replace them, apply this repair, and then run the command without --denied")
	}
}

// currentDenial returns the reason why the connection of a workload or node in t is denied now and will stay denied, or
// "". The connection may have been allowed when it was recorded.
func (cs *clusterSnapshot) currentDenial(t *trafficGroup) string {
	if t.scan || t.unattributedReason != "" || t.from.isExternal() || protocolOf(t.protocol) == 0 {
		return ""
	}
	return cmp.Or(cs.denialOf(t.deniedSamples), cs.denialOf(t.samples))
}

// denialOf returns a reason why no new rule may allow one of the samples, or "".
func (cs *clusterSnapshot) denialOf(samples map[sampleKey]flowSample) string {
	var reasons []string
	for _, s := range samples {
		v := cs.decide(s, cs.limitingPolicies)
		for _, d := range []policy.Decision{v.Egress, v.Ingress} {
			if !d.Allowed {
				reasons = append(reasons, d.Reason)
			}
		}
	}
	if len(reasons) == 0 {
		return ""
	}
	return slices.Min(reasons)
}
