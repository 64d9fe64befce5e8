package suggest

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The floor is a set of Baseline policies that isolates every pod without a NetworkPolicy from the pods of other
// namespaces. It therefore covers the namespaces that are created later.

const (
	floorDenialName = "isolate-namespaces"
	// The floor has the last priorities of the tier, so that other Baseline policies come first.
	floorClientsPriority, floorDNSPriority, floorDenialPriority = 980, 990, 1000
	// maxClusterPolicyItems is the API's limit on the rules of a ClusterNetworkPolicy, and on the peers of a rule.
	maxClusterPolicyItems = 25
)

// floorPolicy returns a policy of the floor for all pods. A rule's Name is the name in the API, a colon and a comment.
func floorPolicy(priority int32, description string, rules ...policy.Rule) Policy {
	p := policy.Policy{Tier: policy.Baseline, Priority: priority, Namespaces: labels.Everything(), Subject: labels.Everything()}
	p.Ingress = new(policy.Rules(rules))
	return Policy{Policy: p, Description: description, ByNamespace: true}
}

func floorDenial() Policy {
	return floorPolicy(floorDenialPriority, "the floor, for every pod without a NetworkPolicy, including those of later namespaces.\n"+
		"Agents of Kith 0.8.0 would deny the traffic inside namespaces too. kith policy apply checks for them, but kubectl does not.",
		policy.Rule{Name: "same-namespace: everything inside the namespace", AllPorts: true, Peers: []policy.Peer{ownNamespacePeer()}},
		policy.Rule{Name: "other-namespaces: all other pods; nodes and outside clients pass", Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{everyPodPeer()}})
}

func ownNamespacePeer() policy.Peer {
	return policy.Peer{OwnNamespace: true, Pods: labels.Everything()}
}

func everyPodPeer() policy.Peer {
	return policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
}

// addFloor adds the floor, or the shared clients that the current floor lacks. The denial comes last, because kubectl
// applies in order.
func (r *Result) addFloor() {
	cs := r.snapshot
	for _, p := range cs.Policies {
		if cs.isFloorDenial(p) && !cs.namespacePolicies[p.Key()] {
			r.addNote("there is no floor, because the Baseline policy %s isolates namespaces already; admit the operators there", p.Name)
			return
		}
		if p.Tier == policy.Baseline && p.Ingress != nil && p.Priority >= floorClientsPriority && !cs.namespacePolicies[p.Key()] {
			r.addUndecided("there is no floor for later namespaces, because it would override the Baseline policy %s; give that policy a priority below %d", p.Name, floorClientsPriority)
			return
		}
	}
	r.HasFloor = true
	var clients policy.Rules
	for _, group := range r.sharedClients() {
		missing := cs.withoutAdmitted(group.workloads, cs.floorClientRules())
		for part := range slices.Chunk(missing, maxClusterPolicyItems) {
			clients = append(clients, policy.Rule{Name: group.comment, AllPorts: true, Peers: peersInNamespaces(part)})
		}
	}
	for rules := range slices.Chunk(clients, maxClusterPolicyItems) {
		r.addFloorPolicy(floorPolicy(floorClientsPriority, "the clients that the floor admits to every namespace", rules...), "cluster-clients")
	}
	if cs.hasAnyFloor() {
		return
	}
	dns := floorPolicy(floorDNSPriority, "the floor's exception for the cluster's DNS servers",
		policy.Rule{Name: "dns: any pod may resolve a name", Ports: dnsPorts(), Peers: []policy.Peer{everyPodPeer()}})
	servers := cs.dnsServers()
	dns.Namespaces, dns.Subject = servers.Namespaces, servers.Pods
	r.addFloorPolicy(dns, "cluster-dns")
	r.addFloorPolicy(floorDenial(), floorDenialName)
	r.exemptUndecidedNamespaces(&r.Policies[len(r.Policies)-1])
}

func (r *Result) addFloorPolicy(p Policy, name string) {
	r.WidenedCount += len(*p.Ingress)
	r.addPolicy(p, name)
}

// exemptUndecidedNamespaces takes the namespaces out of the floor's denial in which it would cut a recorded connection.
// That happens only where a pod could get no policy by namespace, or where its namespace is in audit mode.
func (r *Result) exemptUndecidedNamespaces(denial *Policy) {
	with := slices.Concat(r.snapshot.Policies, r.separateUnenforced().Policies)
	var exempt []string
	for _, t := range r.allowedTraffic {
		for _, s := range t.samples {
			if v := r.snapshot.decide(s, with); !v.Ingress.Allowed && v.Ingress.Policy == denial.Key() {
				exempt = append(exempt, t.to.namespace)
			}
		}
	}
	exempt = slices.Compact(slices.Sorted(slices.Values(exempt)))
	if others, err := labels.NewRequirement(identity.NameLabel, selection.NotIn, exempt); err == nil { // NotIn needs a value
		denial.Namespaces = labels.NewSelector().Add(*others)
		reason := fmt.Sprintf("the floor leaves out %s, where it would deny the recorded clients of pods that get no enforced policy", joinNames(exempt))
		denial.Description += "\n" + reason
		r.addUndecided("%s; once those pods have one, remove the exception from %s", reason, denial.Name)
	}
}

// separateUnenforced returns the cluster with only the new policies, of which those in audit mode are in Audited.
func (r *Result) separateUnenforced() policy.Cluster {
	added := r.snapshot.Cluster
	added.Policies, added.Audited = r.plainPolicies(), nil
	return added.SeparateUnenforced(r.Since) // the new ones have no schedule
}

// noteAuditedRepairs reports the repairs that cannot replace the floor, because they will not be enforced.
func (r *Result) noteAuditedRepairs() {
	for _, p := range r.separateUnenforced().Audited {
		if r.snapshot.allowsDenied && p.Ingress != nil && r.snapshot.hasFloor(p.Namespace) {
			r.addUndecided("%s is in audit mode, so the floor still denies its clients after the repair; end the audit mode, or leave the namespace out of the floor", p.Namespace)
		}
	}
}

// isForAllPods reports whether p is a Baseline policy for the ingress of all pods in the namespaces that it selects.
func isForAllPods(p policy.Policy) bool {
	return p.Tier == policy.Baseline && p.Ingress != nil && p.Namespaces != nil && p.Subject != nil && p.Subject.Empty()
}

// hasAnyFloor reports whether the cluster has a floor, even one that the user has edited.
func (cs *clusterSnapshot) hasAnyFloor() bool {
	return slices.ContainsFunc(cs.Policies, func(p policy.Policy) bool {
		isGenerated := p.Tier == policy.Baseline && p.Ingress != nil && cs.namespacePolicies[p.Key()]
		return cs.isFloorDenial(p) || isGenerated && slices.ContainsFunc(*p.Ingress, isDenial)
	})
}

func isDenial(r policy.Rule) bool { return r.Action == policy.Deny }

// isFloorDenial reports whether p denies other namespaces as the floor does. The floor's own policy does not count once
// the user has changed what it denies, because a NetworkPolicy in its place would not deny the same.
func (cs *clusterSnapshot) isFloorDenial(p policy.Policy) bool {
	if !isForAllPods(p) {
		return false
	}
	rules := *p.Ingress
	first := slices.IndexFunc(rules, isDenial)
	admitsNamespace := func(r policy.Rule) bool { return r.AllPorts && isSameNamespaceRule(r) }
	isEveryPod := func(peer policy.Peer) bool {
		return peer.Namespaces != nil && peer.Namespaces.Empty() && peer.Pods.Empty()
	}
	return first > 0 && rules[first].AllPorts && slices.ContainsFunc(rules[first].Peers, isEveryPod) && slices.ContainsFunc(rules[:first], admitsNamespace)
}

// hasFloor reports whether the current floor isolates a namespace, and no other Baseline policy restricts it further.
func (cs *clusterSnapshot) hasFloor(namespace string) (found bool) {
	for _, p := range cs.Policies {
		switch {
		case cs.isFloorDenial(p):
			found = found || p.Namespaces.Matches(cs.namespaceLabels(namespace))
		case p.Ingress != nil && p.Subject != nil && cs.isBaselineDenial(p, namespace, policy.Ingress):
			return false
		}
	}
	return found
}

// floorClientRules returns the rules with which the current floor admits clients to all pods.
func (cs *clusterSnapshot) floorClientRules() (rules []rule) {
	for _, p := range cs.Policies {
		if cs.namespacePolicies[p.Key()] && isForAllPods(p) {
			rules = append(rules, repeatedRules(p)...)
		}
	}
	return rules
}

// baselinePolicies returns the Baseline policies that decide on the ingress of a namespace's pods, up to the floor's
// denial. A NetworkPolicy replaces the Baseline tier for its pods, so the first one must repeat what these admit.
func (cs *clusterSnapshot) baselinePolicies(namespace string) (all []policy.Policy) {
	for _, p := range slices.SortedFunc(slices.Values(cs.Policies), policy.Policy.Compare) {
		if p.Tier != policy.Baseline || p.Ingress == nil || p.Subject == nil || p.Namespaces == nil || !p.Namespaces.Matches(cs.namespaceLabels(namespace)) {
			continue
		}
		if all = append(all, p); cs.isFloorDenial(p) {
			break
		}
	}
	return all
}

// baselineRules returns the rules with which the Baseline policies admit other namespaces to all pods of w, which may
// be a whole namespace.
func (cs *clusterSnapshot) baselineRules(w *workload) (rules []rule) {
	for _, p := range cs.baselinePolicies(w.namespace) {
		if p.Subject.Empty() || w != cs.wholeNamespace(w.namespace) && len(nonMatchingPods(cs.withAllLabels(w.pods), p.Subject)) == 0 {
			rules = append(rules, repeatedRules(p)...)
		}
	}
	return rules
}

// addBaselineCopies repeats the Baseline policies for some of a scope's pods. In the namespace's policy, their
// rules would apply to the other pods too.
func (r *Result) addBaselineCopies(scope namespaceScope) {
	cs := r.snapshot
	exclusions, _ := scope.subject.Requirements()
	for _, p := range cs.baselinePolicies(scope.namespace) {
		subject, rules := p.Subject.Add(exclusions...), repeatedRules(p)
		needsCopy := func(w *workload) bool {
			hasStandingRule := w.isClusterDNS() && cs.namespacePolicies[p.Key()]
			return cs.selectsAnyPod(subject, w) && !hasStandingRule
		}
		if !p.Subject.Empty() && len(rules) > 0 && slices.ContainsFunc(scope.members, needsCopy) {
			repeated := Policy{Policy: policy.Policy{Namespace: scope.namespace, Subject: subject}, Description: "the pods of the Baseline policy " + p.Name, ByNamespace: true}
			r.setRules(&repeated, policy.Ingress, rules)
			r.addPolicy(repeated, p.Name)
		}
	}
}

// repeatedRules returns the ingress rules of p before its first denial, except the one for the subject's namespace. A
// Pass rule of the Baseline tier admits its peers too.
func repeatedRules(p policy.Policy) (rules []rule) {
	for _, r := range *p.Ingress {
		switch {
		case r.Action == policy.Deny:
			return rules
		case len(r.Peers) > 1 || len(r.Peers) == 1 && !isSameNamespaceRule(r):
			r.Action = policy.Accept
			rules = append(rules, widenedRule(r, "as in the Baseline policy "+p.Name+", which no longer applies to these pods"))
		}
	}
	return rules
}

// nonPodRule returns a rule for the nodes and outside hosts, which the floor does not stop.
func (r *Result) nonPodRule() (rules []rule) {
	peers := r.snapshot.blocksOutsidePods()
	if len(peers) == 0 {
		return nil
	}
	all := widenedRule(policy.Rule{AllPorts: true, Peers: peers}, "nodes and outside clients, which the floor admits too, because a repair must cut nothing")
	r.explainPodRange(&all)
	return []rule{all}
}
