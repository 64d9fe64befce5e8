package diffcmd

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
)

// evaluation holds the input from which the report of a dry run is computed.
type evaluation struct {
	before, after      policy.Cluster
	changedPolicies    []policy.Name
	namespacePolicies  map[policy.Name]bool // the policies in after that `suggest --by namespace` wrote
	traffic            cluster.Traffic
	missingPermissions []string                // what the user may not read
	nodeIPs            map[string][]netip.Addr // IPs of the nodes that run a namespace's pods
	hasDNSCache        bool                    // the nodes run NodeLocal DNSCache
	grouping           diff.Grouping
}

func (e evaluation) report() DryRunReport {
	r := DryRunReport{DeniedConnections: []Connection{}, AllowedConnections: []Connection{}, Coverage: e.traffic.Coverage, MissingPermissions: e.missingPermissions}
	records := slices.DeleteFunc(slices.Clone(e.traffic.Records), func(x flow.Record) bool { return x.Summary != nil && x.Summary.Scan })
	if scans := len(e.traffic.Records) - len(records); scans > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("not evaluated: %d series of denied or unanswered attempts on many ports or peers", scans))
	}
	if records = slices.DeleteFunc(records, isFailedWithUnknownPod); len(records) > 0 {
		r.Since = &records[0].Time
	}
	flows := diff.EvaluateRecords(e.before, e.after, records)
	affected := slices.DeleteFunc(slices.Clone(flows), func(s *diff.RecordedFlow) bool {
		r.RecordedCount += s.Count
		return !e.isAffected(s)
	})
	for _, s := range affected {
		r.add(s)
	}
	r.UnknownConnections = append(r.UnknownConnections, e.lostDNS()...)
	result := diff.CompareExisting(e.before, e.after, e.grouping)
	r.Changes = DiffReport{result: result, lineUsage: result.LineUsage(affected)}.changes()
	r.classifyGaps(changeKinds{
		widensAccess:  result.TooComplex || slices.ContainsFunc(r.Changes, func(c Change) bool { return c.Sign() == "+" }),
		narrowsEgress: result.TooComplex || slices.ContainsFunc(r.Changes, func(c Change) bool { return c.Sign() != "+" && c.Direction == policy.Egress.String() }),
	})
	for i := range r.Changes {
		r.Changes[i].Incomplete = r.Changes[i].Incomplete || r.RecordedCount == 0 || len(r.Missing) > 0
	}
	if r.RecordedCount > 0 {
		r.UnusedRules = e.unusedRules(flows)
	}
	return r
}

// add lists an affected connection.
func (r *DryRunReport) add(s *diff.RecordedFlow) {
	switch {
	case s.Uncertainty != "":
		r.UnknownConnections = mergeConnection(r.UnknownConnections, s)
	case s.AllowedBefore:
		r.DeniedConnections = mergeConnection(r.DeniedConnections, s)
	default:
		r.AllowedConnections = mergeConnection(r.AllowedConnections, s)
	}
}

// changeKinds describes a change as far as that decides which gaps in the records matter.
type changeKinds struct{ widensAccess, narrowsEgress bool }

// classifyGaps marks the gaps that do not matter as minor, and lists the others as missing. A missing denial matters
// only if the change could turn it into an allowed connection, and a pod's startup only if the change restricts egress.
func (r *DryRunReport) classifyGaps(change changeKinds) {
	if !change.narrowsEgress {
		r.Coverage.IgnoreStartupGaps()
	}
	for i, g := range r.Coverage.Gaps {
		r.Coverage.Gaps[i].Minor = g.Minor || g.OnlyDenials && !change.widensAccess
		if !r.Coverage.Gaps[i].Minor {
			r.Missing = append(r.Missing, g.String())
		}
	}
}

// isAffected reports whether the change alters the verdict of s, or may do so.
func (e evaluation) isAffected(s *diff.RecordedFlow) bool {
	if s.Uncertainty == "" && s.AllowedBefore && len(e.missingPermissions) > 0 && s.AlwaysDenied() {
		return false // the connection has never worked, probably because of a policy that the user may not read
	}
	return s.MayChange()
}

// isFailedWithUnknownPod reports whether r is a denied or unanswered connection with a pod that could not be
// identified, usually because it had just been deleted. No change can break such a connection.
func isFailedWithUnknownPod(r flow.Record) bool {
	isUnidentified := func(p flow.Endpoint) bool { return p.Summary != nil && p.Summary.Unidentified }
	return (isUnidentified(r.Source) || isUnidentified(r.Destination)) && (r.Verdict == flow.Denied || r.FinalStats != nil && !r.Answered)
}

// mergeConnection adds s to the entry in all with the same workloads, port and causes, or appends a new entry.
func mergeConnection(all []Connection, s *diff.RecordedFlow) []Connection {
	c := Connection{
		From: output.EndpointName(s.Source), To: cmp.Or(s.Destination.Domain, output.EndpointName(s.Destination)), Port: s.Destination.Port, Protocol: s.Protocol,
		Count: s.Count, Last: s.Last, Causes: changeCauses(s.DecisionChanges), Uncertainty: s.Uncertainty, FromHistory: s.Source.Summary != nil, LongLived: s.LongLived,
	}
	if s.Destination.APIServer {
		c.To = "API server"
	}
	if s.Destination.DomainExpired {
		c.To += " (after the DNS answer expired)"
	}
	if c.FromHistory {
		c.Last = c.Last.Truncate(time.Second)
	}
	for i, known := range all {
		if known.From == c.From && known.To == c.To && known.Port == c.Port && known.Protocol == c.Protocol && known.Uncertainty == c.Uncertainty && slices.Equal(known.Causes, c.Causes) {
			all[i].Count += c.Count
			all[i].FromHistory, all[i].LongLived = known.FromHistory || c.FromHistory, known.LongLived || c.LongLived
			return all // the entry's Last needs no update, because connections are merged newest first
		}
	}
	return append(all, c)
}

// unusedRules returns the rules that match no recorded connection after the change. It examines the changed policies
// and the other NetworkPolicies of their namespaces, including those in audit mode. It skips the policies by namespace,
// whose rules for failovers and new pods are meant to be unused.
func (e evaluation) unusedRules(flows []*diff.RecordedFlow) (unused []UnusedRule) {
	c := e.after.AllEnforced()
	c.Policies = slices.DeleteFunc(c.Policies, func(p policy.Policy) bool {
		return !slices.ContainsFunc(e.changedPolicies, func(n policy.Name) bool { return n == p.Key() || n.Namespace != "" && n.Namespace == p.Namespace })
	})
	slices.SortFunc(c.Policies, policy.Policy.Compare)
	used, dns := diff.UsedRules(c, flows), c.ClusterDNS()
	for _, p := range c.Policies {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			if p.RulesFor(d) == nil || e.namespacePolicies[p.Key()] {
				continue
			}
			for i, rule := range *p.RulesFor(d) {
				clientNamespace := cmp.Or(p.Namespace, policy.DNSNamespace)
				mayServeCache := d == policy.Egress && dns.IsMatchedBy(clientNamespace, rule, identity.UDP) // its queries are not recorded
				if !used[diff.RuleRef{Policy: p.Key(), Direction: d, Index: i}] && !mayServeCache && !e.mayMatchOwnNode(p, rule) {
					unused = append(unused, UnusedRule{Policy: p.Key().String(), Direction: d.String(), Index: i, Summary: summarizeRule(rule, d)})
				}
			}
		}
	}
	return unused
}

// mayMatchOwnNode reports whether a rule may match traffic between a pod and its own node. A history stored
// before 0.8.0 may lack that traffic, and a rare client on the node may be taken for the kubelet.
func (e evaluation) mayMatchOwnNode(p policy.Policy, r policy.Rule) bool {
	nodeIPs := e.nodeIPs[p.Namespace]
	if p.Namespace == "" {
		nodeIPs = slices.Concat(slices.Collect(maps.Values(e.nodeIPs))...)
	}
	return r.AllPeers || slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool {
		switch {
		case peer.Block != nil:
			return peer.Block.CIDR.Addr().IsLinkLocalUnicast() || slices.ContainsFunc(nodeIPs, peer.Block.Contains)
		case peer.APIServer:
			return len(e.after.APIServer) == 0 || e.after.APIServerIsPlaceholder() ||
				slices.ContainsFunc(e.after.APIServerSources(), func(a netip.Addr) bool { return slices.Contains(nodeIPs, a) })
		}
		return peer.Nodes != nil
	})
}
