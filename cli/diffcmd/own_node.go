package diffcmd

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// OwnNodeDenials reports the recorded connections from pods to their own node that the cluster's NetworkPolicies deny.
// It sets flows.Pods itself.
func OwnNodeDenials(ctx context.Context, client *cluster.Client, p PolicyChange, flows cluster.FlowSource) (DryRunReport, error) {
	snapshot, err := client.Snapshot(ctx)
	if err != nil {
		return DryRunReport{}, err
	}
	found, _, err := p.readWithServices(ctx, client, snapshot, nil)
	if err != nil {
		return DryRunReport{}, err
	}
	e := withoutEgressIsolation(found.Cluster)
	e.hasDNSCache = found.HasDNSCache()
	flows.Pods = selectedPods(e.before, e.after, e.changedPolicies)
	traffic, err := flows.Read(ctx, client)
	if err != nil {
		return DryRunReport{}, err
	}
	return e.ownNodeReport(traffic), nil
}

// withoutEgressIsolation returns an evaluation that leads from c without its NetworkPolicies for egress to c. The first
// version also lacks the Baseline tier, which does not apply to the pods of those policies.
func withoutEgressIsolation(c policy.Cluster) evaluation {
	e := evaluation{before: c, after: c}
	e.before.Policies = slices.DeleteFunc(slices.Clone(c.Policies), func(p policy.Policy) bool { return isolatesEgress(p) || p.Tier == policy.Baseline })
	for _, p := range c.Policies {
		if isolatesEgress(p) {
			e.changedPolicies = append(e.changedPolicies, p.Key())
		}
	}
	return e
}

func isolatesEgress(p policy.Policy) bool { return p.Tier == policy.NetworkPolicy && p.Egress != nil }

// ownNodeReport is like report, but only for the connections to a pod's own node.
func (e evaluation) ownNodeReport(traffic cluster.Traffic) DryRunReport {
	e.traffic = traffic
	r := DryRunReport{DeniedConnections: []Connection{}, AllowedConnections: []Connection{}, Changes: []Change{}, Coverage: traffic.Coverage}
	var toNode []flow.Record
	for x := range flow.Deduplicate(e.traffic.Records) {
		if r.RecordedCount += max(x.Count, 1); r.Since == nil {
			r.Since = &x.Time
		}
		if e.mayHaveReachedOwnNode(x) {
			toNode = append(toNode, x)
		}
	}
	for _, s := range diff.EvaluateRecords(e.before, e.after, toNode) {
		if s.Destination.Address.IsLoopback() && s.Destination.Summary != nil {
			s.Uncertainty, s.DecisionChanges = "the node redirects it; if it is DNS, a rule must allow port 53 of the address that the pod dials", nil
		}
		if e.isAffected(s) {
			r.add(s)
		}
	}
	r.UnknownConnections = append(r.UnknownConnections, e.lostDNS(func(flow.Endpoint, netip.Addr) bool { return true })...)
	r.classifyGaps(changeKinds{narrowsEgress: true})
	return r
}

// mayHaveReachedOwnNode reports whether x is an allowed connection from an isolated pod to a server that may be on the
// pod's node. A traffic history lacks the pod's node, and no record shows that an unlisted IP is a node's. An unlisted
// IP therefore counts if it was used after the namespace's first policy for egress.
func (e evaluation) mayHaveReachedOwnNode(x flow.Record) bool {
	from, to := x.Source, x.Destination
	if x.Direction != flow.Egress || x.Verdict != flow.Allowed || x.Derived || from.QualifiedPodName() == "" || to.QualifiedPodName() != "" {
		return false
	}
	isolatedSince, isIsolated := e.egressIsolatedSince(from.Namespace)
	isSecondary := slices.ContainsFunc(e.after.Nodes, func(n policy.Node) bool { return slices.Contains(n.SecondaryIPs, to.Address) })
	switch {
	case !isIsolated || x.Summary != nil && x.Summary.Scan || to.Summary != nil && to.Summary.Unidentified:
		return false
	case to.Owner != nil || isSecondary || to.APIServer || to.Address.IsLinkLocalUnicast() || to.Address.IsLoopback():
		return true // also on another node, because the pod may move
	case x.Summary != nil:
		return x.Time.Add(history.RefreshInterval).After(isolatedSince)
	}
	return x.Time.After(isolatedSince)
}

// egressIsolatedSince returns the creation time of a namespace's oldest NetworkPolicy for egress.
func (e evaluation) egressIsolatedSince(namespace string) (since time.Time, isIsolated bool) {
	for _, p := range e.after.Policies {
		if isolatesEgress(p) && p.Namespace == namespace && (!isIsolated || p.Created.Before(since)) {
			since, isIsolated = p.Created, true
		}
	}
	return since, isIsolated
}
