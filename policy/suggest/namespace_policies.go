package suggest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/software"
)

// Workloads remain the unit of analysis for policies by namespace, because Services, webhooks, proxies and Jobs are
// recognized by workload. Only their rules are merged.

// ModeLabel is the key and ModeNamespace the value of the label that the manifest of a Policy with ByNamespace has.
const ModeLabel, ModeNamespace = "kith.network/suggested-by", "namespace"

// wholeNamespace returns a workload that represents all pods of a namespace, as the subject or peer of a rule.
func (cs *clusterSnapshot) wholeNamespace(name string) *workload {
	if cs.wholeNamespaces[name] == nil {
		cs.wholeNamespaces[name] = &workload{namespace: name, controllerNames: []string{"Namespace/*"}, selector: labels.Everything()}
	}
	return cs.wholeNamespaces[name]
}

// peerOfNamespace returns the peer that a policy by namespace allows instead of e. An ingress controller, the DNS
// servers and ServiceLB keep their selectors, because k3s runs them in kube-system, beside other pods. So does a
// workload that a repair names, because its neighbors may be the strangers that the repair must keep out.
func (cs *clusterSnapshot) peerOfNamespace(e endpoint) endpoint {
	if e.workload == nil || cs.clients[e.workload] && e.selector != nil || e.isIngressController() || e.isClusterDNS() || frontend.ServiceLBLabels(e.pods[0].Labels) != nil {
		return e
	}
	return endpoint{workload: cs.wholeNamespace(e.namespace)}
}

func (w *workload) isIngressController() bool {
	return w != nil && w.selector != nil && software.IsIngressController(w.pods[0].Labels)
}

// addNamespacePolicies adds the policies for one scope. Beside an earlier policy by namespace, it adds only the
// cross-namespace rules that the earlier one lacks.
func (r *Result) addNamespacePolicies(scope namespaceScope) {
	cs, d := r.snapshot, scope.direction
	if scope.replacesFloor && cs.onlyRepairs && !slices.ContainsFunc(r.neededTraffic(scope.members, d), cs.isDeniedAtIngress) {
		return
	}
	var crossNamespace []*trafficGroup
	var external []*workload
	standing := r.standingRules(scope)
	for _, t := range r.neededTraffic(scope.members, d, standing...) {
		isBetweenPods := t.from.workload != nil && t.to.workload != nil
		switch {
		case isBetweenPods && (t.from.namespace == t.to.namespace || t.to.isClusterDNS() && t.port == 53):
		case cs.followsRoute(t): // see routeRules
		case isBetweenPods || d == policy.Egress:
			crossNamespace = append(crossNamespace, t)
		case scope.isNew && t.to.isServiceLB(): // see addServiceLBPolicy
		case !slices.Contains(external, t.to.workload):
			external = append(external, t.to.workload)
		}
	}
	rules := slices.Concat(r.routeRules(scope, standing), r.rulesFor(cs.wholeNamespace(scope.namespace), d, crossNamespace))
	for i := range rules {
		if !rules[i].isWidened {
			rules[i].widen("for all pods of the namespace, so that a new one needs no rule")
		}
	}
	if len(rules) > 0 || scope.isNew {
		p := Policy{Policy: policy.Policy{Namespace: scope.namespace, Subject: scope.subject}, Description: scope.describe(), ByNamespace: true}
		r.setRules(&p, d, slices.Concat(r.baseRules(scope), standing, rules))
		r.addPolicy(p, "namespace-"+d.String())
	}
	for _, w := range external {
		r.addExternalPolicy(scope, w, standing)
	}
	if d == policy.Ingress {
		r.addServiceLBPolicy(scope)
	}
	if scope.replacesFloor {
		r.addBaselineCopies(scope)
	}
}

// addExternalPolicy adds a policy for the clients of a workload that are not pods. In the namespace's policy, the
// clients of a public front end would also reach an internal one on the same port.
func (r *Result) addExternalPolicy(scope namespaceScope, w *workload, standing []rule) {
	traffic := slices.DeleteFunc(r.neededTraffic([]*workload{w}, policy.Ingress, standing...), func(t *trafficGroup) bool { return t.from.workload != nil })
	p := Policy{Policy: policy.Policy{Namespace: w.namespace, Subject: scope.narrow(w.selector)}, Description: "the clients that are not pods, for " + w.describe(), ByNamespace: true}
	r.setRules(&p, policy.Ingress, r.rulesFor(w, policy.Ingress, traffic))
	r.addPolicy(p, w.policyName()+"-external")
	isRouted := func(t *trafficGroup) bool {
		return slices.ContainsFunc(t.frontends, func(f frontend.Port) bool { return f.IsRouted })
	}
	if r.snapshot.hasProxyOnNodes && slices.ContainsFunc(traffic, isRouted) {
		r.addNote("an ingress controller with hostNetwork gets only its recorded backends; admit the nodes to any others, such as a certificate's HTTP solver")
	}
}

func (scope namespaceScope) describe() string {
	var names []string
	for _, name := range scope.except {
		names = append(names, name.Name)
	}
	if len(names) == 0 {
		return "the pods of " + scope.namespace
	}
	return "the pods of " + scope.namespace + ", except those with their own policy: " + joinNames(names) +
		"\nA later pod that the selector leaves out has only the floor, if there is one, until it has its own policy too."
}

func sameNamespaceRule() rule {
	return widenedRule(policy.Rule{AllPorts: true, Peers: []policy.Peer{ownNamespacePeer()}}, "everything inside the namespace, because a recording misses failovers and new pods")
}

// baseRules returns the rules of every policy by namespace: for the namespace's own pods, and for queries to DNS.
func (r *Result) baseRules(scope namespaceScope) []rule {
	rules := []rule{sameNamespaceRule()}
	if scope.direction == policy.Egress && scope.namespace != policy.DNSNamespace {
		rules = append(rules, widenedRule(policy.Rule{Ports: dnsPorts(), Peers: []policy.Peer{r.snapshot.dnsServers()}}, "DNS, because any pod may resolve a name"))
	}
	return rules
}

// standingRules returns the ingress rules for clients that need no record, if the scope isolates pods for the first
// time: the clients of DNS, those that the floor has admitted so far, and the operators.
func (r *Result) standingRules(scope namespaceScope) (rules []rule) {
	if scope.direction == policy.Egress || !scope.isNew {
		return nil
	}
	if slices.ContainsFunc(scope.members, (*workload).isClusterDNS) {
		rules = append(rules, r.clusterDNSRule(dnsPorts()))
	}
	if scope.replacesFloor {
		rules = append(rules, r.snapshot.baselineRules(r.snapshot.wholeNamespace(scope.namespace))...)
	}
	if scope.replacesFloor && r.snapshot.onlyRepairs {
		rules = append(rules, r.nonPodRule()...)
	}
	return append(rules, r.operatorRule(scope.namespace, rules)...)
}

// followsRoute reports whether t shows that an ingress controller serves another namespace. Without the routes, any
// connection counts, although a controller also sends traces and the like.
func (cs *clusterSnapshot) followsRoute(t *trafficGroup) bool {
	if !t.from.isIngressController() || t.to.workload == nil || t.to.namespace == t.from.namespace || t.isDNS() {
		return false
	}
	isRouted := func(f frontend.Port) bool { return f.IsRouted }
	services := slices.DeleteFunc(slices.Clone(cs.frontends), func(f frontend.Port) bool { return f.Namespace != t.to.namespace })
	knowsRoutes := len(services) > 0 && slices.ContainsFunc(cs.frontends, isRouted)
	return !knowsRoutes || slices.ContainsFunc(services, isRouted)
}

// routeRules returns the rule between the ingress controllers and the namespaces that they serve, if a scope needs it.
// A backend with its own policy counts too, because the solver for its certificate is another pod.
func (r *Result) routeRules(scope namespaceScope, standing []rule) []rule {
	cs, d := r.snapshot, scope.direction
	var peers []*peerPorts
	for _, t := range r.allowedTraffic {
		subject := t.subject(d).workload
		if subject == nil || subject.namespace != scope.namespace || !cs.followsRoute(t) || cs.admits(standing, t.from.workload) {
			continue
		}
		isMember, peer := slices.Contains(scope.members, subject), cs.peerOfNamespace(t.peer(d))
		isNeeded := isMember && cs.needsRule(t, d) || scope.isNew && d == policy.Ingress
		if isNeeded && !slices.ContainsFunc(peers, func(p *peerPorts) bool { return p.endpoint == peer }) {
			peers = append(peers, &peerPorts{endpoint: peer})
		}
	}
	if len(peers) == 0 {
		return nil
	}
	selectors, _ := cs.podPeers(cs.wholeNamespace(scope.namespace), peers)
	return []rule{widenedRule(policy.Rule{AllPorts: true, Peers: selectors}, "all ports for the ingress controller, because a new route can lead to any pod, such as a certificate's solver")}
}

func namespaceNamed(name string) labels.Selector {
	return labels.SelectorFromSet(labels.Set{identity.NameLabel: name})
}

// minLargeNamespace is the number of workloads from which it matters that a namespace is not isolated inside.
const minLargeNamespace = 3

// noteLargeNamespace warns if most of the cluster's applications share one of the scopes.
func (r *Result) noteLargeNamespace(scopes []namespaceScope) {
	countApplications := func(all []*workload) int {
		return len(slices.DeleteFunc(slices.Clone(all), func(w *workload) bool { return w.namespace == policy.DNSNamespace || !w.isRunning }))
	}
	for _, scope := range scopes {
		n := countApplications(scope.members)
		knowsOtherNamespaces := len(r.snapshot.partialNamespaces) == 0
		hasMost := knowsOtherNamespaces && 2*n > countApplications(r.snapshot.workloads)
		if scope.direction == policy.Ingress && n >= minLargeNamespace && (hasMost || scope.namespace == "default") {
			r.addNote("a policy by namespace gains little for %s, because its %d workloads still reach each other; continue with policies by workload", scope.namespace, n)
			return
		}
	}
}
