package diff

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/internal/podip"
	"github.com/kithnet/kith/policy/labelindex"
)

// RecordedFlow summarizes the recorded connections between two endpoints on one port, and how the policy change affects
// their verdict.
type RecordedFlow struct {
	Source, Destination         flow.Endpoint
	Protocol                    string
	Count                       uint64
	Last                        time.Time
	AllowedBefore, AllowedAfter bool // whether the policies allow the connection before and after the change
	DecisionChanges             []DecisionChange
	// Uncertainty explains why the effect cannot be determined. It is empty if AllowedBefore and AllowedAfter are
	// certain.
	Uncertainty string
	// CannotRecur is true if the namespace of an endpoint no longer exists.
	CannotRecur bool
	// Unaffected is true if Uncertainty is set, but the change keeps the verdict whatever that is.
	Unaffected bool
	// LongLived is true if a connection is open now, or is known to have stayed open for long.
	LongLived bool
	// everAllowed has an entry for each recorded direction, which is true if a connection was allowed there.
	everAllowed map[flow.Direction]bool
	// lastVerdicts is the most recent verdict recorded for each direction.
	lastVerdicts      map[flow.Direction]flow.Verdict
	countByDirection  map[flow.Direction]uint64
	hairpin, gotReply bool
}

// AlwaysDenied reports whether the source's or the destination's node denied every connection that it recorded.
func (s *RecordedFlow) AlwaysDenied() bool {
	return !s.gotReply && slices.Contains(slices.Collect(maps.Values(s.everAllowed)), false)
}

// MayChange reports whether the policy change alters the verdict of s, or may do so.
func (s *RecordedFlow) MayChange() bool {
	return !s.CannotRecur && !s.Unaffected && (s.Uncertainty != "" || s.AllowedBefore != s.AllowedAfter)
}

// EvaluateRecords evaluates recorded flows against the cluster before and after the policy change. A pod that no longer
// exists is reconstructed from the labels in its flow record. The result is sorted by last occurrence, newest first.
func EvaluateRecords(before, after policy.Cluster, records []flow.Record) []*RecordedFlow {
	var out []*RecordedFlow
	known := map[string]*RecordedFlow{}
	for r := range flow.Deduplicate(flow.SplitByCIDR(records)) {
		hairpin := r.Service.IsValid() && r.Source.Address == r.Destination.Address
		key := fmt.Sprint(r.Source.QualifiedPodName(), r.Source.Address, r.Destination.QualifiedPodName(), r.Destination.Address, r.Destination.Domains(), r.Destination.DomainExpired,
			r.Destination.Port, r.Protocol, hairpin, summaryKey(r))
		s := known[key]
		if s == nil {
			s = &RecordedFlow{Protocol: r.Protocol, lastVerdicts: map[flow.Direction]flow.Verdict{}, countByDirection: map[flow.Direction]uint64{}, everAllowed: map[flow.Direction]bool{}, hairpin: hairpin}
			known[key] = s
			out = append(out, s)
		}
		s.everAllowed[r.Direction] = s.everAllowed[r.Direction] || r.Verdict == flow.Allowed
		s.gotReply = s.gotReply || r.Verdict == flow.Allowed && r.FinalStats != nil && r.Answered
		s.LongLived = s.LongLived || r.IsLongLived()
		s.countByDirection[r.Direction] += max(r.Count, 1)
		// a connection is recorded at both egress and ingress, so take the maximum instead of the sum
		s.Count = max(s.Count, s.countByDirection[r.Direction])
		if !r.Time.Before(s.Last) {
			s.Last = r.Time
			s.Source = r.Source
			s.Destination = r.Destination
			s.lastVerdicts[r.Direction] = r.Verdict
		}
	}
	evaluators := [numVersions]*flowEvaluator{newFlowEvaluator(before), newFlowEvaluator(after)}
	for _, s := range out {
		s.evaluate(evaluators)
	}
	slices.SortStableFunc(out, func(a, b *RecordedFlow) int { return b.Last.Compare(a.Last) })
	return out
}

// flowEvaluator evaluates recorded flows against one version of the cluster (before or after the change). It caches the
// lookups of policies and nodes, which many flows repeat.
type flowEvaluator struct {
	cluster       policy.Cluster
	namespaces    map[string]identity.Namespace
	pods          map[identity.PodKey]*identity.Pod
	podByWorkload map[string]*identity.Pod // one pod of each workload, keyed by namespace and workload
	policyCache   map[string][]int         // indexes of the policies that select a pod, keyed by namespace and labels
	subjects      labelindex.Selectors
	nodesByAddr   map[netip.Addr][]policy.Node
	namedPorts    []policy.Port                // named ports that the policies refer to
	selectorCache map[string][]labels.Selector // result of selectorsByKey
}

func newFlowEvaluator(c policy.Cluster) *flowEvaluator {
	o := &flowEvaluator{
		cluster: c, namespaces: map[string]identity.Namespace{}, pods: map[identity.PodKey]*identity.Pod{}, podByWorkload: map[string]*identity.Pod{},
		policyCache: map[string][]int{}, nodesByAddr: map[netip.Addr][]policy.Node{}, subjects: labelindex.Subjects(c.Policies),
	}
	for _, ns := range slices.Backward(c.Namespaces) {
		o.namespaces[ns.Name] = ns
	}
	for i, p := range c.Pods {
		o.pods[p.Key()] = &c.Pods[i]
		if w := flow.InferWorkload(p.Name, p.Labels); w != "" {
			o.podByWorkload[p.Namespace+" "+w] = &c.Pods[i]
		}
	}
	o.namedPorts = newPolicyRefs(c.Policies).namedPorts
	return o
}

// flowGuess is an assumption about details that a flow record may lack: the domain name that the source resolved, and
// the name of the destination port if the destination pod was deleted.
type flowGuess struct {
	domain policy.Domain
	port   policy.Port
}

// evaluate sets s.AllowedBefore, s.AllowedAfter and s.DecisionChanges. It evaluates the flow once for each guess of the
// details that the record lacks, and keeps the guesses that agree with the recorded verdicts. If the remaining guesses
// give different results, it sets s.Uncertainty instead.
func (s *RecordedFlow) evaluate(evaluators [numVersions]*flowEvaluator) {
	s.CannotRecur = s.namespaceDeleted(evaluators)
	if s.Uncertainty = s.uncertaintyReason(evaluators); s.Uncertainty != "" || s.CannotRecur {
		return
	}
	variants := s.variants(evaluators[:]...)
	outcomes := consistentOutcomes(variants, evaluators)
	if len(outcomes) == 0 || slices.ContainsFunc(outcomes, func(o guessOutcome) bool {
		return o.before.Allowed != outcomes[0].before.Allowed || o.after.Allowed != outcomes[0].after.Allowed
	}) {
		s.Uncertainty = missingDetailReason(len(variants))
		s.Unaffected = len(outcomes) > 0 && !slices.ContainsFunc(outcomes, func(o guessOutcome) bool { return o.before.Allowed != o.after.Allowed })
		return
	}
	first := outcomes[0]
	s.AllowedBefore, s.AllowedAfter = first.before.Allowed, first.after.Allowed
	if s.AllowedBefore && s.AllowedAfter && first.variant.breaksAfterMove(evaluators) {
		s.Uncertainty = "it is allowed only while the pod runs on that node"
	}
	if s.AllowedBefore == s.AllowedAfter {
		return
	}
	old, later := evaluators[0].causes(first.variant, first.before), evaluators[1].causes(first.variant, first.after)
	for d := range old {
		if old[d].Allowed != later[d].Allowed {
			s.DecisionChanges = append(s.DecisionChanges, DecisionChange{policy.Direction(d), old[d], later[d]})
		}
	}
}

// guessOutcome holds the verdicts of one variant of a flow under one guess.
type guessOutcome struct {
	variant       *RecordedFlow
	before, after policy.Verdict
}

// consistentOutcomes evaluates each guess for each variant, and returns the outcomes that agree with the recorded
// verdicts.
func consistentOutcomes(variants []*RecordedFlow, evaluators [numVersions]*flowEvaluator) []guessOutcome {
	var all, consistent []guessOutcome
	for _, s := range variants {
		for _, g := range s.candidateGuesses(evaluators) {
			o := guessOutcome{s, evaluators[0].decide(s, g), evaluators[1].decide(s, g)}
			all = append(all, o)
			if s.matchesRecord(o.before) {
				consistent = append(consistent, o)
			}
		}
	}
	if len(consistent) == 0 {
		// no guess explains the recorded verdicts, so the policies must have changed since the flow was recorded
		return all
	}
	return consistent
}

func (s *RecordedFlow) namespaceDeleted(evaluators [numVersions]*flowEvaluator) bool {
	return slices.ContainsFunc([]flow.Endpoint{s.Source, s.Destination}, func(p flow.Endpoint) bool {
		_, before := evaluators[0].namespaces[p.PodNamespace()]
		_, after := evaluators[1].namespaces[p.PodNamespace()]
		return p.QualifiedPodName() != "" && !(before && after)
	})
}

// uncertaintyReason returns the reason why the flow cannot be evaluated, or "" if it can.
func (s *RecordedFlow) uncertaintyReason(evaluators [numVersions]*flowEvaluator) string {
	if flow.ProtocolNumber(s.Protocol) < 0 {
		return "protocol " + s.Protocol + " is not known"
	}
	for _, p := range []flow.Endpoint{s.Source, s.Destination} {
		if p.Summary != nil && p.Summary.Unidentified && !s.policiesUnchanged(evaluators) {
			return "the peer was a pod that its node did not know"
		}
		isPodIP := slices.ContainsFunc(evaluators[0].nodesForAddr(p.Address), func(n policy.Node) bool {
			return podip.InPodCIDRs(n, p.Address) && !slices.Contains(n.AllIPs(), p.Address)
		})
		if p.Owner == nil && p.Summary == nil && isPodIP && !s.policiesUnchanged(evaluators) {
			return "no pod is known to have had the IP " + p.Address.String()
		}
	}
	return ""
}

// policiesUnchanged reports whether identical policies apply to the flow's known pods in both versions.
func (s *RecordedFlow) policiesUnchanged(evaluators [numVersions]*flowEvaluator) bool {
	before, after := evaluators[0].cluster, evaluators[1].cluster
	if len(before.Namespaces) != len(after.Namespaces) || len(before.Namespaces) > 0 && &before.Namespaces[0] != &after.Namespaces[0] {
		return false // the namespace lists are not the same slice, so their labels may differ
	}
	for _, p := range []flow.Endpoint{s.Source, s.Destination} {
		if p.QualifiedPodName() != "" && !slices.EqualFunc(evaluators[0].policyIndexes(evaluators[0].reconstructPod(p)), evaluators[1].policyIndexes(evaluators[1].reconstructPod(p)), func(i, j int) bool {
			p, q := before.Policies[i], after.Policies[j]
			return p.Key() == q.Key() && p.Tier == q.Tier && p.Priority == q.Priority && p.Ingress == q.Ingress && p.Egress == q.Egress
		}) {
			return false
		}
	}
	return true
}

// candidateGuesses returns the plausible combinations of domain name and port name for the flow.
func (s *RecordedFlow) candidateGuesses(evaluators [numVersions]*flowEvaluator) []flowGuess {
	if s.Destination.DomainExpired {
		return []flowGuess{{}}
	}
	known := flowGuess{domain: policy.Domain(s.Destination.Domain)}
	if known.domain != "" && s.matchesRecord(evaluators[0].decide(s, known)) {
		return []flowGuess{known}
	}
	out := []flowGuess{{}}
	if s.Source.QualifiedPodName() != "" {
		for _, c := range evaluators {
			for _, d := range c.egressDomains(s.Source) {
				out = append(out, flowGuess{domain: sampleName(d)})
			}
		}
	}
	if known.domain != "" && !slices.ContainsFunc(out, func(g flowGuess) bool { return s.matchesRecord(evaluators[0].decide(s, g)) }) {
		return []flowGuess{known} // the policies have changed since, so the record does not contradict its name
	}
	if s.Destination.QualifiedPodName() != "" && evaluators[0].livePod(s.Destination) == nil && len(recordedPorts(s.Destination)) == 0 {
		for _, g := range slices.Clone(out) {
			for _, port := range slices.Concat(evaluators[0].namedPorts, evaluators[1].namedPorts) {
				out = append(out, flowGuess{g.domain, port})
			}
		}
	}
	return out
}

// matchesRecord reports whether v agrees with the recorded verdict in each direction.
func (s *RecordedFlow) matchesRecord(v policy.Verdict) bool {
	for end, decision := range map[flow.Direction]policy.Decision{flow.Egress: v.Egress, flow.Ingress: v.Ingress} {
		if recorded, known := s.lastVerdicts[end]; known && (recorded == flow.Allowed) != decision.Allowed {
			return false
		}
	}
	return true
}

// livePod returns the pod that the flow endpoint p refers to. If the pod was deleted, it returns another pod of the
// same workload or the placeholder for its manifest, or nil if there is none.
func (e *flowEvaluator) livePod(p flow.Endpoint) *identity.Pod {
	if pod := e.pods[identity.PodKey{Namespace: p.Namespace, Name: p.Pod}]; pod != nil {
		return pod
	}
	workload := cmp.Or(p.Workload, flow.InferWorkload(p.Pod, p.Labels))
	if placeholder := e.pods[identity.PodKey{Namespace: p.Namespace, Name: workloadBaseName(workload)}]; placeholder != nil && placeholder.UID == "" {
		return cmp.Or(e.podByWorkload[p.Namespace+" "+workload], placeholder)
	}
	return e.podByWorkload[p.Namespace+" "+workload]
}

// reconstructPod builds a pod from a flow record's endpoint. It takes the named ports from a live pod of the workload,
// and the current labels if the pod still exists.
func (e *flowEvaluator) reconstructPod(p flow.Endpoint) identity.Pod {
	key := identity.PodKey{Namespace: p.Namespace, Name: p.Pod}
	pod := identity.Pod{Namespace: p.Namespace, Name: p.Pod, Labels: p.Labels, Addresses: []netip.Addr{p.Address}, Ports: recordedPorts(p)}
	if live := e.livePod(p); live != nil {
		pod.Ports = live.Ports
		if live.Key() == key {
			pod.Labels = live.Labels
		}
	}
	return pod
}

// nodesForAddr returns the nodes that have IP a or whose pod CIDRs contain it.
func (e *flowEvaluator) nodesForAddr(a netip.Addr) []policy.Node {
	found, known := e.nodesByAddr[a]
	if !known {
		for _, n := range e.cluster.Nodes {
			if slices.Contains(n.AllIPs(), a) || slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(a) }) {
				found = append(found, n)
			}
		}
		e.nodesByAddr[a] = found
	}
	return found
}

// policyIndexes returns the indexes of the policies that select p.
func (e *flowEvaluator) policyIndexes(p identity.Pod) []int {
	key := p.Namespace + " " + identity.MakeLabels(p.Labels).String()
	found, known := e.policyCache[key]
	if !known {
		namespace := e.namespaces[p.Namespace].LabelSet()
		for _, i := range e.subjects.Candidates(p.Namespace, p.Labels) {
			if e.cluster.Policies[i].Selects(p.Namespace, namespace, labels.Set(p.Labels)) {
				found = append(found, i)
			}
		}
		e.policyCache[key] = found
	}
	return found
}

// egressDomains returns the domain names in the egress rules that apply to the pod of p.
func (e *flowEvaluator) egressDomains(p flow.Endpoint) (all []policy.Domain) {
	for _, i := range e.policyIndexes(e.reconstructPod(p)) {
		if rules := e.cluster.Policies[i].Egress; rules != nil {
			for _, r := range *rules {
				for _, peer := range r.Peers {
					all = append(all, peer.Domains...)
				}
			}
		}
	}
	return all
}

func (e *flowEvaluator) decide(s *RecordedFlow, g flowGuess) policy.Verdict {
	c, f := e.minimalCluster(s, g)
	return policy.Decide(c, f)
}

// minimalCluster returns the flow of s, and a cluster with only the objects needed to evaluate it.
func (e *flowEvaluator) minimalCluster(s *RecordedFlow, g flowGuess) (policy.Cluster, policy.Flow) {
	f := policy.Flow{
		Source: s.Source.Address, Destination: s.Destination.Address, Protocol: identity.Protocol(flow.ProtocolNumber(s.Protocol)),
		Port: s.Destination.Port, Hairpin: s.hairpin,
	}
	c := policy.Cluster{APIServer: e.cluster.APIServer}
	for _, p := range []flow.Endpoint{s.Source, s.Destination} {
		if p.APIServer {
			c = c.WithAPIServerAt(netip.AddrPortFrom(p.Address, p.Port))
		}
	}
	var policyIndexes []int
	for i, endpoint := range []flow.Endpoint{s.Source, s.Destination} {
		if endpoint.QualifiedPodName() == "" {
			continue
		}
		p := e.reconstructPod(endpoint)
		if i == 1 && g.port.Name != "" {
			p.Ports = []identity.NamedPort{{Name: g.port.Name, Protocol: g.port.Protocol, Number: f.Port}}
		}
		c.Namespaces = append(c.Namespaces, e.namespaces[p.Namespace])
		policyIndexes = append(policyIndexes, e.policyIndexes(p)...)
		if len(c.Pods) == 1 && c.Pods[0].Key() == p.Key() {
			c.Pods[0].Addresses = append(c.Pods[0].Addresses, p.Addresses...)
			continue
		}
		c.Pods = append(c.Pods, p)
	}
	slices.Sort(policyIndexes)
	for _, i := range slices.Compact(policyIndexes) {
		c.Policies = append(c.Policies, e.cluster.Policies[i])
	}
	c.Nodes = slices.Concat(e.nodesForAddr(f.Source), e.nodesForAddr(f.Destination))
	names := strings.Fields(string(g.domain))
	if string(g.domain) == s.Destination.Domain {
		names = s.Destination.Domains()
	}
	for _, name := range names {
		if s.Source.QualifiedPodName() != "" {
			c.DNSAnswers = append(c.DNSAnswers, policy.DNSAnswer{Pod: c.Pods[0].Key(), Name: policy.Domain(name), Address: f.Destination})
		}
	}
	return c, f
}

// causes converts both decisions of v to Causes, indexed by direction.
func (e *flowEvaluator) causes(s *RecordedFlow, v policy.Verdict) [2]Cause {
	c, f := e.minimalCluster(s, flowGuess{})
	var out [2]Cause
	for _, d := range []policy.Decision{v.Ingress, v.Egress} {
		out[d.Direction] = Cause{Allowed: d.Allowed, Tier: d.Tier, Policy: d.Policy, Rule: d.Rule}
		if d.Allowed || d.Policy != (policy.Name{}) {
			continue
		}
		at := f.Destination
		if d.Direction == policy.Egress {
			at = f.Source
		}
		var names []string
		for _, name := range c.IsolatingPolicies(at, d.Direction) {
			names = append(names, name.String())
		}
		out[d.Direction].IsolatedBy = strings.Join(names, ", ")
	}
	return out
}
