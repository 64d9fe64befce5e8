package suggest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// omittedGroup is traffic that gets no rule of its own.
type omittedGroup struct {
	*trafficGroup
	reason   string
	isDenied bool // by the current policies, or when it was recorded
}

// classifyTraffic adds each traffic group of the subjects either to r.allowedTraffic or, with a
// reason, to r.omittedTraffic.
func (r *Result) classifyTraffic(req Request) {
	all := r.allTraffic
	concerns := func(t *trafficGroup) bool {
		return slices.ContainsFunc(req.Directions, func(d policy.Direction) bool { return r.isSubject[t.subject(d).workload] })
	}
	stats, hasDomain := newTrafficStats(all), domainPorts(all)
	stillDenied := 0
	r.trafficOf, r.allowedTrafficOf = trafficByWorkload{}, trafficByWorkload{}
	for i, t := range all {
		t.position = i
		r.trafficOf.add(t)
		if !concerns(t) {
			continue
		}
		denial := r.snapshot.currentDenial(t)
		if isUnwanted := req.IncludeDenied && !r.snapshot.repairsClient(t.from); denial != "" && !isUnwanted {
			stillDenied++
		}
		reason := cmp.Or(r.snapshot.cannotAllowReason(t), stats.anomalyReason(t))
		if reason == "" && !req.IncludeRare {
			reason = r.snapshot.applyOneOffRule(t, stats)
		}
		t.sharesPortWithDomain = t.to.isExternal() && t.to.domain == "" && hasDomain[t.withoutDestination()]
		if reason == "" && t.sharesPortWithDomain && t.to.network.IsValid() {
			reason = "a rule for the whole network would undo the domain rule for that port"
			r.addUndecided("%s connected to many IPs in %s at %s without a recorded name; add an ipBlock if they do not belong to its domains",
				t.from.workload, t.to.network, t.portText())
		}
		if strings.HasSuffix(reason, reasonNoLabel) && t.count() > 1 {
			r.addUndecided("%s, so its connections get no rule; add one, such as app", reason)
		}
		if t.mayBeOutsideHost && t.count() > 0 && !t.neverGotReply() {
			r.addUndecided("%s, which is in the pod range and gets no rule; pass --pod-cidr to show whether it is an outside host or a deleted node's pod", t.unattributedReason)
		}
		if reason != "" {
			r.omittedTraffic = append(r.omittedTraffic, omittedGroup{t, reason, denial != "" || t.denied != [2]uint64{}})
			continue
		}
		if denial != "" {
			r.omittedTraffic = append(r.omittedTraffic, omittedGroup{t, "current policies deny it for some pods: " + denial, true})
		}
		r.AllowedCount += t.count()
		r.allowedTraffic = append(r.allowedTraffic, t)
		r.allowedTrafficOf.add(t)
	}
	switch {
	case stillDenied > 0 && req.IncludeDenied && req.ByNamespace:
		r.addUndecided("policies of other namespaces or of single workloads deny %d of the connections that got no rule; "+
			"if they are wanted, name the namespaces of both ends, and the client with --from", stillDenied)
	case stillDenied > 0 && req.IncludeDenied:
		r.addUndecided("policies that were not asked for, or that belong to other workloads, deny %d of the connections that got no rule", stillDenied)
	case stillDenied > 0:
		r.addUndecided("current policies deny %d of the connections that got no rule; if they are wanted, generate their rules with --denied --from CLIENT", stillDenied)
	}
}

// listOmissions adds the omitted traffic to r.Omissions, unless a rule for other traffic allows it anyway.
func (r *Result) listOmissions(directions []policy.Direction, added []policy.Policy) {
	addedTo, positions := map[string]*policyIndex{}, map[Omission]int{}
	for _, p := range added {
		addedTo[p.Namespace] = cmp.Or(addedTo[p.Namespace], &policyIndex{})
		addedTo[p.Namespace].add(p.Namespace, p.Subject, p)
	}
	for _, o := range r.omittedTraffic {
		isAllowed := !o.isDenied && len(o.samples) > 0
		for _, d := range directions {
			w := o.subject(d).workload
			if !isAllowed || !r.isSubject[w] {
				continue
			}
			isAllowed = addedTo[w.namespace] != nil && !r.snapshot.needsRuleWith(o.trafficGroup, d, addedTo[w.namespace])
		}
		if isAllowed {
			r.AllowedCount += o.count()
		} else {
			r.addOmission(o.trafficGroup, o.reason, positions)
		}
	}
}

// addOmission adds t to r.Omissions, the list of connections that the policies will not allow. It merges entries that
// differ only in the external client's IP or in the ports of a scan. positions has the entries without their counts.
func (r *Result) addOmission(t *trafficGroup, reason string, positions map[Omission]int) {
	l := Omission{From: t.from.displayName(), To: t.to.displayName(), Port: t.portText(), Reason: reason}
	if t.from.isExternal() {
		l.From = "outside the cluster"
	}
	if reason == reasonPortScan {
		l.Port = "at many ports"
	}
	if _, isKnown := positions[l]; !isKnown {
		positions[l] = len(r.Omissions)
		r.Omissions = append(r.Omissions, l)
	}
	r.Omissions[positions[l]].Count += max(t.count(), t.denied[policy.Egress], t.denied[policy.Ingress])
}
