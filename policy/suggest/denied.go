package suggest

import (
	"cmp"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// resolveClients finds the clients to which a repair is limited.
func (cs *clusterSnapshot) resolveClients(req Request) error {
	cs.clients, cs.clientCIDRs = map[*workload]bool{}, req.ClientCIDRs
	for _, t := range req.Clients {
		workloads, err := cs.resolveTargets([]Target{t})
		if err != nil {
			return err
		}
		for _, w := range workloads {
			cs.clients[w] = cs.clients[w] || t.Workload != ""
		}
	}
	return nil
}

func (cs *clusterSnapshot) hasNamedClients() bool { return len(cs.clients)+len(cs.clientCIDRs) > 0 }

// repairsClient reports whether the denied connections of a client may get a rule.
func (cs *clusterSnapshot) repairsClient(client endpoint) bool {
	_, isNamed := cs.clients[client.workload]
	return cs.allowsDenied && (!cs.hasNamedClients() || isNamed || covers(cs.clientCIDRs, client.prefix()))
}

// limitsFor returns the policies that must allow a connection of t for it to get a rule.
func (cs *clusterSnapshot) limitsFor(t *trafficGroup) *policyIndex {
	if cs.repairsClient(t.from) {
		return cs.limitingPolicies
	}
	return cs.current
}

// canRepair reports whether w may get a policy for its denied connections in direction d. Beside a floor, an ingress
// policy admits the whole namespace, so it must override no Baseline denial other than the floor's.
func (cs *clusterSnapshot) canRepair(w *workload, d policy.Direction) bool {
	if len(cs.isolatingPolicies(w, d)) > 0 || d == policy.Ingress && cs.hasFloor(w.namespace) {
		return true
	}
	return !cs.onlyRepairs && (d == policy.Egress || !cs.hasAnyFloor())
}

// permitRepairsOutside returns, by direction, the subjects with a pod in no scope, such as one with its own policy, and
// permits rules for their named clients. Without a named client, a repair by namespace leaves such workloads alone.
func (r *Result) permitRepairsOutside(scopes []namespaceScope, subjects []*workload, directions []policy.Direction) (outside [2][]*workload) {
	cs := r.snapshot
	for _, d := range directions {
		for _, w := range subjects {
			hasAllPods := func(scope namespaceScope) bool {
				return scope.direction == d && slices.Contains(scope.members, w) && len(nonMatchingPods(cs.withAllLabels(w.pods), scope.subject)) == 0
			}
			if cs.hasNamedClients() && w.selector != nil && !slices.ContainsFunc(scopes, hasAllPods) && cs.canRepair(w, d) {
				cs.permitDenied(w.namespace, w.selector, d)
				outside[d] = append(outside[d], w)
			}
		}
	}
	return outside
}

// isDenied reports whether the current policies deny a connection of t in direction d.
func (cs *clusterSnapshot) isDenied(t *trafficGroup, d policy.Direction) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.samples)), func(s flowSample) bool {
		v := cs.decide(s, cs.current)
		return ![...]policy.Decision{policy.Ingress: v.Ingress, policy.Egress: v.Egress}[d].Allowed
	})
}

func (cs *clusterSnapshot) isDeniedAtIngress(t *trafficGroup) bool {
	return cs.isDenied(t, policy.Ingress)
}

// assumeHiddenFloor adds a floor to the current policies if the user may not read it, and a pod without a NetworkPolicy
// has denied another namespace. The repair would otherwise isolate both directions.
func (r *Result) assumeHiddenFloor(req Request) {
	cs := r.snapshot
	suggestsFloor := func(t *trafficGroup) bool {
		isFromOtherNamespace := t.from.workload != nil && r.isSubject[t.to.workload] && t.from.namespace != t.to.namespace
		return isFromOtherNamespace && t.wasDenied[policy.Ingress] && len(cs.isolatingPolicies(t.to.workload, policy.Ingress)) == 0
	}
	if !req.LacksClusterPolicies || !req.IncludeDenied || !slices.ContainsFunc(r.allTraffic, suggestsFloor) {
		return
	}
	floor := floorDenial().Policy
	floor.Name = floorDenialName
	cs.setCurrentPolicies(append(slices.Clone(cs.Policies), floor))
	cs.namespacePolicies = map[policy.Name]bool{floor.Key(): true}
	maps.Copy(cs.namespacePolicies, req.NamespacePolicies)
	r.addUndecided("a ClusterNetworkPolicy that you may not read seems to isolate the pods; the result replaces it without its unrecorded clients, " +
		"such as operators, so ask an administrator to run this command")
}

// permitDenied permits new rules for connections that the subject's own NetworkPolicies or the floor deny in direction
// d, if Request.IncludeDenied is set.
func (cs *clusterSnapshot) permitDenied(namespace string, subject labels.Selector, d policy.Direction) {
	if !cs.allowsDenied || subject == nil {
		return
	}
	p, all := policy.Policy{Namespace: namespace, Subject: subject}, &policy.Rules{{AllPeers: true, AllPorts: true}}
	if d == policy.Ingress {
		p.Ingress = all
	} else {
		p.Egress = all
	}
	cs.limitingPolicies.add(namespace, subject, p)
}

// limitToRepairs keeps a request for denied connections from isolating anything new, if it names the clients. It does
// the same if the request names no direction, and the user has already chosen how far to isolate the targets with
// policies by namespace or the floor.
func (r *Result) limitToRepairs(req Request) {
	hasChosen := slices.ContainsFunc(req.Targets, func(t Target) bool {
		return slices.ContainsFunc(slices.Collect(maps.Keys(req.NamespacePolicies)), func(n policy.Name) bool { return n.Namespace == t.Namespace })
	})
	cs := r.snapshot
	switch {
	case !req.IncludeDenied, cs.isForOneConnection:
		return
	case cs.hasNamedClients():
		cs.onlyRepairs = true
	case len(req.Directions) > 1 && (hasChosen || cs.hasAnyFloor()):
		cs.onlyRepairs = true
		r.addNote("--denied isolates nothing new beside policies by namespace, unless you pass either --ingress or --egress")
	}
	if hasChosen && !req.ByNamespace {
		r.addNote("--denied keeps the policies by namespace; to replace them, apply this repair, and then run the command without --denied")
	}
}

// currentDenial returns the reason why the connection of a workload or node in t is denied now and will stay denied, or
// "". The connection may have been allowed when it was recorded.
func (cs *clusterSnapshot) currentDenial(t *trafficGroup) string {
	if t.scan || t.unattributedReason != "" || t.from.isExternal() || protocolOf(t.protocol) == 0 {
		return ""
	}
	return cmp.Or(cs.denialOf(t, t.deniedSamples), cs.denialOf(t, t.samples))
}

// denialOf returns a reason why no new rule may allow one of the given samples of t, or "".
func (cs *clusterSnapshot) denialOf(t *trafficGroup, samples map[sampleKey]flowSample) string {
	var reasons []string
	for _, s := range samples {
		v := cs.decide(s, cs.limitsFor(t))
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
