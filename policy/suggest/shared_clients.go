package suggest

import (
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/software"
)

// A shared client is a workload that may call the pods of any namespace, although a recording rarely shows that.

// Account is a ServiceAccount, with what it may do in all namespaces.
type Account struct {
	Namespace, Name string
	CreatesPods     bool // it may create pods or StatefulSets
	ListsServices   bool
	IsUnrestricted  bool // it may create a resource that does not exist
}

// isOperator reports whether the account can get inside any namespace anyway, as a part of its job. An unrestricted
// account usually belongs to a dashboard or a deployment tool, which must not pass on its users' requests to every pod.
func (a Account) isOperator() bool { return a.CreatesPods && !a.IsUnrestricted }

const operatorsComment = "operators: they may create pods in every namespace, and some call their pods only during a fault"

// clientGroup is the shared clients of one kind.
type clientGroup struct {
	comment   string
	workloads []*workload
}

// findOperators sets r.operators, and reports the accounts that may create pods but are not admitted.
func (r *Result) findOperators() {
	cs := r.snapshot
	var admitted, unrestricted, unselectable []string
	for _, pod := range slices.SortedFunc(maps.Keys(cs.accounts), comparePods) {
		a, w := cs.accounts[pod], cs.workloadByPod[pod]
		isUnrestricted := func(p identity.Pod) bool { return cs.accounts[p.Key()].IsUnrestricted }
		switch name := a.Namespace + "/" + a.Name; {
		case !a.CreatesPods || slices.Contains(r.operators, w) && a.isOperator():
		case a.IsUnrestricted:
			unrestricted = append(unrestricted, name)
		case w == nil || w.selector == nil || slices.ContainsFunc(w.pods, isUnrestricted):
			unselectable = append(unselectable, name)
		default:
			r.operators, admitted = append(r.operators, w), append(admitted, w.String())
			if len(w.controllerNames) > 1 {
				r.addNote("the rule for the operator %s admits all of %s", w, w.describe())
			}
		}
	}
	note := func(names []string, format string) {
		if len(names) > 0 {
			r.addNote(format, strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), ", "))
		}
	}
	note(admitted, "admitted to every namespace as operators, because they may create pods there: %s")
	note(unrestricted, "ServiceAccounts that may do everything are not admitted as operators; add a rule for any that calls pods: %s")
	note(unselectable, "ServiceAccounts of operators without a label or a pod IP of their own; add a rule for any that calls pods: %s")
}

// operatorRule returns the rule of a NetworkPolicy for the operators that the given rules do not admit, if any.
func (r *Result) operatorRule(namespace string, given []rule) []rule {
	missing := slices.DeleteFunc(r.snapshot.withoutAdmitted(r.operators, given), func(w *workload) bool { return w.namespace == namespace })
	if len(missing) == 0 {
		return nil
	}
	return []rule{widenedRule(policy.Rule{AllPorts: true, Peers: peersInNamespaces(missing)}, operatorsComment)}
}

// addLaterOperators adds a policy for the operators that a namespace's earlier policy lacks. It has the same subject,
// so that it also covers the pods to which a team has since given a policy of their own.
func (r *Result) addLaterOperators(namespace string) {
	var earlier []rule
	policies := r.snapshot.earlierPolicies(namespace, policy.Ingress)
	for _, p := range policies {
		earlier = append(earlier, repeatedRules(p)...)
	}
	if rules := r.operatorRule(namespace, earlier); len(policies) > 0 && len(rules) > 0 {
		p := Policy{Policy: policy.Policy{Namespace: namespace, Subject: policies[0].Subject}, Description: "the pods of " + policies[0].Key().String(), ByNamespace: true}
		r.setRules(&p, policy.Ingress, append([]rule{sameNamespaceRule()}, rules...))
		r.addPolicy(p, "namespace-operators")
	}
}

// sharedClients returns the clients that the floor admits. Labels alone would also admit a team's own Prometheus, so a
// proxy or a scraper must be able to find the Services of all namespaces, or have served another namespace's route.
func (r *Result) sharedClients() []clientGroup {
	cs, servesRoutes := r.snapshot, map[*workload]bool{}
	for _, t := range r.allowedTraffic {
		servesRoutes[t.from.workload] = servesRoutes[t.from.workload] || cs.followsRoute(t)
	}
	var proxies, scrapers, relays []*workload
	for _, w := range cs.workloads {
		seesCluster := slices.ContainsFunc(w.pods, func(p identity.Pod) bool { return cs.accounts[p.Key()].ListsServices })
		switch podLabels := w.pods[0].Labels; {
		case w.selector == nil || !w.isRunning || slices.Contains(r.operators, w):
		case w.isIngressController() && (seesCluster || servesRoutes[w]):
			proxies = append(proxies, w)
		case software.MayScrape(podLabels) && seesCluster:
			scrapers = append(scrapers, w)
		case software.IsKonnectivityAgent(w.namespace, podLabels):
			relays = append(relays, w)
		}
	}
	return []clientGroup{
		{operatorsComment, r.operators},
		{"ingress-controllers: a new route can lead to any pod", proxies},
		{"scrapers: they find their targets in every namespace", scrapers},
		{"konnectivity: it relays the API server's connections, such as those to webhooks", relays},
		{"servicelb: k3s forwards the clients of load balancers through these pods", cs.allServiceLB()},
	}
}

// withoutAdmitted returns the workloads that none of the rules admits on all ports.
func (cs *clusterSnapshot) withoutAdmitted(workloads []*workload, rules []rule) []*workload {
	return slices.DeleteFunc(slices.Clone(workloads), func(w *workload) bool { return cs.admits(rules, w) })
}

// admits reports whether one of the rules admits the pods of w to all ports, by their namespace and labels.
func (cs *clusterSnapshot) admits(rules []rule, w *workload) bool {
	selects := func(p policy.Peer) bool {
		return p.Namespaces != nil && p.Namespaces.Matches(cs.namespaceLabels(w.namespace)) && p.Pods.Matches(labels.Set(w.pods[0].Labels))
	}
	return slices.ContainsFunc(rules, func(r rule) bool { return r.AllPorts && slices.ContainsFunc(r.Peers, selects) })
}

func peersInNamespaces(workloads []*workload) (peers []policy.Peer) {
	for _, w := range workloads {
		peers = append(peers, policy.Peer{Namespaces: namespaceNamed(w.namespace), Pods: w.selector})
	}
	return peers
}
