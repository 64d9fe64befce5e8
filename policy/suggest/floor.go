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
	return floorPolicy(floorDenialPriority, "the floor, for every pod without a NetworkPolicy, including those of later namespaces.",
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
	with := indexPolicies(slices.Concat(r.snapshot.Policies, r.separateUnenforced().Policies))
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
