// Package suggest generates least-privilege policies from recorded flows: they allow the recorded connections and deny
// the rest.
//
// The input is a Request: a cluster snapshot, flow records and the target workloads. The Result has NetworkPolicies,
// which may name the API server and domains, the Baseline policies of the floor, and the connections that were left
// out, each with a reason. A rule's Name is a comment for the reader, such as which nodes its IPs belong to or how much
// more it allows than was recorded.
//
// Three peers of one namespace, or three IPs in a small network, are enough to share a rule. Clients count as public if
// they are in more than eight networks (IPv4 /16 or IPv6 /32), or so many that the history merged them.
//
// Invariants:
//   - With the new policies added, policy.Decide allows every recorded connection of the targets that is not in
//     Omissions.
//   - Traffic that the current policies deny is not allowed by a new rule, unless Request.IncludeDenied is set or
//     its client is a shared client, such as an operator.
//   - A rule that may fail once pods move, run again or get new clients is listed in Result.OpenQuestions.
//   - A rule that goes beyond the records has a comment with its reason, and counts in Result.WidenedCount.
//   - A policy selects only the pods of its workloads. A policy by namespace selects no pod that has its own policy.
//   - Applying the result overwrites nothing, except that policies by workload replace those by namespace.
//
// Out of scope: collecting records and rendering YAML (cli/suggestcmd).
package suggest

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// Request is the input of Suggest.
type Request struct {
	Cluster    policy.Cluster
	Records    []flow.Record
	Targets    []Target
	Directions []policy.Direction
	// ByNamespace asks for policies that allow everything inside each namespace. Targets must be whole namespaces.
	ByNamespace bool
	// WithFloor asks for the floor beside the policies by namespace for ingress. Targets must be all namespaces.
	WithFloor bool
	// Accounts has the ServiceAccount of each running pod, as far as its permissions are known.
	Accounts map[identity.PodKey]Account
	// LacksClusterPolicies means that the user may not read the ClusterNetworkPolicies.
	LacksClusterPolicies bool
	// NamespacePolicies names the policies in Cluster that an earlier result had with Policy.ByNamespace.
	NamespacePolicies map[policy.Name]bool
	// Templates has the pod template of each known controller, by namespace and kind/name.
	Templates map[Target]Template
	// IncludeRare makes the policies also allow connections that were recorded only once.
	IncludeRare bool
	// IncludeDenied makes the policies also allow the connections that are denied, as far as the targets' policies can.
	IncludeDenied bool
	// Clients and ClientCIDRs, if one is set, limit IncludeDenied to the connections of these workloads and IPs.
	Clients     []Target
	ClientCIDRs []netip.Prefix
	// NodeCIDRs, if set, contain the IPs of all current and future nodes. Rules for nodes then use these CIDRs.
	NodeCIDRs []netip.Prefix
	// PodCIDRs contain the IPs of all current and future pods, which ipBlocks leave out. The range of an IP family
	// that PodCIDRs lacks comes from ConfiguredPodCIDRs, or is estimated.
	PodCIDRs []netip.Prefix
	// ConfiguredPodCIDRs are the pod range in the cluster's settings. Unlike PodCIDRs, they may contain other hosts
	// too.
	ConfiguredPodCIDRs []netip.Prefix
	// Frontends are the ports of the Services. They show how clients can arrive other than as recorded.
	Frontends []frontend.Port
	// HasProxyOnNodes means that an ingress controller uses hostNetwork, and so is recorded as its node.
	HasProxyOnNodes bool
	// HasDNSCache means that the nodes run NodeLocal DNSCache, whose queries are not recorded.
	HasDNSCache bool
	// ByAddress makes the rules use IPs instead of domain names and the API server peer, which only Kith understands.
	ByAddress bool
	// PartialNamespaces lists the namespaces whose pods Cluster does not include. Selectors for peers in them are
	// narrower, because they must not match pods that never appeared in a record.
	PartialNamespaces []string
	// OmitCoverageNotes omits the notes about missing records, for a caller that knows more about them than Records
	// shows.
	OmitCoverageNotes bool

	isForOneConnection bool // set by OneConnectionRequest
}

// Target selects the workloads to generate policies for. Workload is a name or kind/name, and may contain the wildcard
// *. If it is empty, the target is the whole namespace.
type Target struct{ Namespace, Workload string }

// String returns the target as namespace or namespace/workload.
func (t Target) String() string {
	if t.Workload == "" {
		return t.Namespace
	}
	return t.Namespace + "/" + t.Workload
}

// Result is the output of Suggest.
type Result struct {
	Policies     []Policy   // a default deny comes last
	Omissions    []Omission // recorded connections that the policies do not allow
	Notes        []string   // warnings to read before applying the policies
	AllowedCount uint64     // number of recorded connections that the policies allow
	Since        time.Time
	// OpenQuestions lists what the records cannot decide. Wanted connections may be denied until the user has decided it.
	OpenQuestions []string
	// AdmitsOperators means that the policies depend on Request.Accounts.
	AdmitsOperators bool
	// HasFloor means that the floor covers the namespaces without a policy, once the policies are added.
	HasFloor bool
	// WidenedCount is the number of rules that go beyond the records.
	WidenedCount int

	usedNames                  map[policy.Name]bool // of the current and the suggested policies
	isSubject                  map[*workload]bool   // the workloads of the targets
	isolatedWorkloads          []*workload          // see noteIsolated
	operators                  []*workload          // see findOperators
	isNoted                    map[string]bool      // the set of Notes
	omittedTraffic             []omittedGroup
	snapshot                   *clusterSnapshot
	allTraffic, allowedTraffic []*trafficGroup
	// trafficOf and allowedTrafficOf have the same groups in the same order, by the workload at either end.
	trafficOf, allowedTrafficOf trafficByWorkload
}

// Policy is a suggested policy. Description names the workloads that it selects.
type Policy struct {
	policy.Policy
	Description string
	// ByNamespace marks a policy of the floor, or one that policies by workload can replace later. See
	// Request.NamespacePolicies.
	ByNamespace bool
}

// Omission describes recorded connections that were left out of the suggested policies, and the reason.
type Omission struct {
	From, To string
	Port     string // for example "80/TCP"
	Count    uint64
	Reason   string
}

// String formats the connections and the reason as one line.
func (l Omission) String() string {
	return fmt.Sprintf("%s → %s %s, %s: %s", l.From, l.To, l.Port, phrase.Times(l.Count), l.Reason)
}

// Suggest generates policies for q. It returns an error if a target does not exist, or if the generated policies fail
// [Result.Check].
func Suggest(req Request) (Result, error) {
	for _, t := range req.Targets {
		if req.ByNamespace && t.Workload != "" {
			return Result{}, fmt.Errorf("%s: a policy by namespace applies to all workloads, so name only the namespace %s", t, t.Namespace)
		}
	}
	if req.isForOneConnection {
		req.Cluster.Policies = withOtherEndOpen(req.Cluster.Policies, req.Directions[0])
	}
	cs := newClusterSnapshot(req)
	subjects, err := cs.resolveTargets(req.Targets)
	if err != nil {
		return Result{}, err
	}
	if err := cs.resolveClients(req); err != nil {
		return Result{}, err
	}
	r := Result{snapshot: cs, usedNames: cs.namesInUse(), isSubject: map[*workload]bool{}, isNoted: map[string]bool{}}
	for _, s := range subjects {
		r.isSubject[s] = true
	}
	for x := range flow.Deduplicate(req.Records) {
		if r.Since.IsZero() || x.Time.Before(r.Since) {
			r.Since = x.Time
		}
	}
	if !req.OmitCoverageNotes {
		r.noteRecordingGaps(req.Records, subjects)
	}
	r.allTraffic = cs.groupTraffic(flow.SplitByCIDR(req.Records))
	cs.findPodRange(req, r.allTraffic)
	r.assumeHiddenFloor(req)
	r.limitToRepairs(req)
	if req.ByNamespace {
		r.suggestByNamespace(req, subjects)
	} else {
		r.suggestByWorkload(req, subjects)
	}
	r.noteIsolatedWorkloads(req)
	r.noteAuditedPolicies(req)
	r.noteAuditedRepairs()
	r.noteExternalDestinations(req)
	all := r.plainPolicies()
	r.listOmissions(req.Directions, all)
	if slices.Contains(req.Directions, policy.Ingress) {
		r.noteNodeDependences(all)
	}
	return r, r.Check(all)
}

func (r Result) plainPolicies() (all []policy.Policy) {
	for _, p := range r.Policies {
		all = append(all, p.Policy)
	}
	return all
}

func (r *Result) suggestByNamespace(req Request, subjects []*workload) {
	if !slices.ContainsFunc(r.allTraffic, func(t *trafficGroup) bool { return r.isSubject[t.from.workload] || r.isSubject[t.to.workload] }) {
		return // nothing was recorded
	}
	scopes := r.namespaceScopes(subjects, req.Directions)
	for _, scope := range scopes {
		r.snapshot.permitDenied(scope.namespace, scope.subject, scope.direction)
	}
	outside := r.permitRepairsOutside(scopes, subjects, req.Directions)
	r.classifyTraffic(req)
	for _, d := range req.Directions {
		for _, w := range outside[d] {
			r.addWorkloadPolicy(w, []policy.Direction{d}, nil)
		}
	}
	r.AdmitsOperators = slices.Contains(req.Directions, policy.Ingress) && !r.snapshot.onlyRepairs
	if r.AdmitsOperators {
		r.findOperators()
	}
	for _, scope := range scopes {
		r.addNamespacePolicies(scope)
	}
	r.noteLargeNamespace(scopes)
	if !r.AdmitsOperators {
		return
	}
	for _, t := range slices.Compact(slices.Clone(req.Targets)) {
		r.addLaterOperators(t.Namespace)
	}
	if req.WithFloor {
		r.addFloor()
	}
}

func (r *Result) suggestByWorkload(req Request, subjects []*workload) {
	for _, s := range subjects {
		for _, d := range req.Directions {
			if r.snapshot.canRepair(s, d) {
				r.snapshot.permitDenied(s.namespace, s.selector, d)
			}
		}
	}
	r.classifyTraffic(req)
	if !req.IncludeDenied { // a repair must not narrow anything
		r.hideNamespacePolicies(req)
	}
	r.addWorkloadPolicies(subjects, req.Directions)
	r.noteUnconfirmedSelectors()
	slices.SortFunc(r.Policies, func(a, b Policy) int { return strings.Compare(a.Key().String(), b.Key().String()) })
	r.addDefaultDenyPolicies()
}

// addPolicy adds p under a name that no other policy has. A number alone as the suffix would look like a pod's ordinal.
func (r *Result) addPolicy(p Policy, name string) {
	p.Name = name
	for n := 1; r.usedNames[p.Key()]; n++ {
		if p.Name = name + "-extra"; n > 1 {
			p.Name += fmt.Sprintf("-%d", n)
		}
	}
	r.usedNames[p.Key()] = true
	r.Policies = append(r.Policies, p)
}

// setRules sets the rules of p for direction d, and counts those that go beyond the records.
func (r *Result) setRules(p *Policy, d policy.Direction, rules []rule) {
	for _, one := range rules {
		if one.isWidened {
			r.WidenedCount++
		}
	}
	if d == policy.Egress {
		p.Egress = plainRules(rules)
	} else {
		p.Ingress = plainRules(rules)
	}
}

// Check returns an error if adding the given policies to the cluster would deny a connection that the result is meant
// to allow.
func (r Result) Check(added []policy.Policy) error {
	with := indexPolicies(slices.Concat(r.snapshot.Policies, added))
	if err := checkDomainLimit(slices.Concat(r.snapshot.Policies, r.snapshot.Audited), added); err != nil {
		return err
	}
	for _, t := range r.allowedTraffic {
		for _, s := range t.samples {
			v := r.snapshot.decide(s, with)
			for _, d := range []policy.Decision{v.Egress, v.Ingress} {
				if !d.Allowed {
					return fmt.Errorf("no policies were found that allow %s → %s %s: %s", t.from.displayName(), t.to.displayName(), t.portText(), d.Reason)
				}
			}
		}
	}
	return nil
}

// noteRecordingGaps adds a warning if connections may be missing, because records were lost, or because a pod started
// before the oldest record of its node.
func (r *Result) noteRecordingGaps(records []flow.Record, subjects []*workload) {
	firstByNode := map[string]time.Time{}
	for _, x := range records {
		switch first, known := firstByNode[x.Node]; {
		case x.Verdict == flow.Denied:
		case x.Lost > 0:
			r.addNote("%s lost %d flow records: %s; the policies may deny connections that were not recorded", x.Node, x.Lost, x.LossCause)
		case !known || x.Time.Before(first):
			firstByNode[x.Node] = x.Time
		}
	}
	var older []string
	for _, s := range subjects {
		if slices.ContainsFunc(s.pods, func(p identity.Pod) bool {
			first, known := firstByNode[p.Node]
			if p.Node == "" {
				first, known = r.Since, true
			}
			return !p.Created.IsZero() && (!known || first.Sub(p.Created) > shortConnectionDuration)
		}) {
			older = append(older, s.String())
		}
	}
	if len(older) > 0 {
		r.addNote("workloads that started before the first record and may have unrecorded open connections: %s", joinNames(older))
	}
}

func (r *Result) addNote(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !r.isNoted[text] {
		r.Notes, r.isNoted[text] = append(r.Notes, text), true
	}
}

func (r *Result) addUndecided(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.OpenQuestions, text) {
		r.OpenQuestions = append(r.OpenQuestions, text)
	}
}
