package suggest

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// clusterSnapshot holds the cluster's objects, with the pods grouped into workloads. It also includes deleted pods that
// appear in flow records.
type clusterSnapshot struct {
	policy.Cluster
	workloads         []*workload
	dnsWorkload       *workload // the first that is the cluster's DNS, or nil
	workloadByPod     map[identity.PodKey]*workload
	pods              map[identity.PodKey]identity.Pod
	nodeByAddr        map[netip.Addr]policy.Node // keyed by each of the node's IPs
	domainsAllowed    map[*workload]bool         // cache of canUseDomains
	byAddress         bool                       // see Request.ByAddress
	partialNamespaces []string
	nodesAfterMove    []policy.Node   // see withPodsOnOtherNode
	nodeCIDRs         []netip.Prefix  // see Request.NodeCIDRs
	allowsDenied      bool            // see Request.IncludeDenied
	podRange          []netip.Prefix  // see findPodRange
	frontends         []frontend.Port // see Request.Frontends
	hasProxyOnNodes   bool            // see Request.HasProxyOnNodes
	hasDNSCache       bool            // see Request.HasDNSCache
	// mayWatchAPI has the pods with a connection to the API server whose end was not recorded.
	mayWatchAPI        map[identity.PodKey]bool
	hasSeveralNodes    bool
	byNamespace        bool                        // see Request.ByNamespace
	namespacePolicies  map[policy.Name]bool        // see Request.NamespacePolicies
	templates          map[Target]Template         // see Request.Templates
	wholeNamespaces    map[string]*workload        // cache of wholeNamespace
	estimatedPodRange  []netip.Prefix              // the part of podRange that is a guess
	separateSiblings   []Target                    // the serviceNames whose StatefulSets cannot be one workload
	onlyRepairs        bool                        // see limitToRepairs
	isForOneConnection bool                        // see OneConnectionRequest
	accounts           map[identity.PodKey]Account // see Request.Accounts
	// clients and clientCIDRs limit a repair; see Request.Clients. A workload's value is true if it was named itself,
	// and false if its namespace was.
	clients     map[*workload]bool
	clientCIDRs []netip.Prefix
	// labelsAtStart has the labels of the pods from which withoutRuntimeLabels has removed some.
	labelsAtStart map[identity.PodKey]map[string]string
	// current are the cluster's policies. Cluster.Policies lacks those in replaced; see hideNamespacePolicies.
	current  *policyIndex
	replaced []policy.Policy
	// kept has Cluster.Policies, and baseline those of them in the Baseline tier. See setPolicies.
	kept          *policyIndex
	baseline      []policy.Policy
	frontendIndex selectorIndex[frontend.Port]
	// limitingPolicies are the policies that must allow a connection for it to get a rule. They are the current
	// policies, unless permitDenied has added some.
	limitingPolicies *policyIndex
}

// setPolicies replaces Cluster.Policies.
func (cs *clusterSnapshot) setPolicies(all []policy.Policy) {
	cs.Policies, cs.kept = all, indexPolicies(all)
	cs.baseline = slices.DeleteFunc(slices.Clone(all), func(p policy.Policy) bool { return p.Tier != policy.Baseline })
}

// setCurrentPolicies is like setPolicies, and also makes them the current and the limiting policies.
func (cs *clusterSnapshot) setCurrentPolicies(all []policy.Policy) {
	cs.setPolicies(all)
	cs.current, cs.limitingPolicies = cs.kept, indexPolicies(all)
}

func newClusterSnapshot(req Request) *clusterSnapshot {
	w := &clusterSnapshot{
		Cluster: req.Cluster, workloadByPod: map[identity.PodKey]*workload{}, pods: map[identity.PodKey]identity.Pod{}, nodeByAddr: map[netip.Addr]policy.Node{},
		domainsAllowed: map[*workload]bool{}, byAddress: req.ByAddress, partialNamespaces: req.PartialNamespaces,
		nodeCIDRs: req.NodeCIDRs, nodesAfterMove: withPodsOnOtherNode(req.Cluster.Nodes),
		frontends: req.Frontends, hasProxyOnNodes: req.HasProxyOnNodes, hasSeveralNodes: hasSeveralNodes(req), mayWatchAPI: map[identity.PodKey]bool{},
		byNamespace: req.ByNamespace, namespacePolicies: req.NamespacePolicies, templates: req.Templates, wholeNamespaces: map[string]*workload{},
		labelsAtStart: map[identity.PodKey]map[string]string{}, allowsDenied: req.IncludeDenied, hasDNSCache: req.HasDNSCache,
		accounts: req.Accounts, isForOneConnection: req.isForOneConnection, onlyRepairs: req.isForOneConnection,
	}
	w.setCurrentPolicies(req.Cluster.Policies)
	for _, f := range req.Frontends {
		w.frontendIndex.add(f.Namespace, f.Selector, f)
	}
	for _, n := range req.Cluster.Nodes {
		for _, a := range n.AllIPs() {
			w.nodeByAddr[a] = n
		}
	}
	for _, p := range req.Cluster.Pods {
		w.pods[p.Key()] = p
	}
	for _, r := range req.Records {
		if r.Destination.APIServer && r.FinalStats == nil && r.Summary == nil {
			w.mayWatchAPI[podKeyOf(r.Source)] = true
		}
		for _, recordedEndpoint := range []flow.Endpoint{r.Source, r.Destination} {
			if recordedEndpoint.Owner == nil || recordedEndpoint.Pod == "" {
				continue
			}
			p := identity.Pod{Namespace: recordedEndpoint.Namespace, Name: recordedEndpoint.Pod, Labels: recordedEndpoint.Labels}
			if _, known := w.pods[p.Key()]; !known && w.hasNamespace(p.Namespace) {
				p.Labels = w.withOmittedLabels(recordedEndpoint)
				w.pods[p.Key()] = p
			}
			w.addRecordedPorts(recordedEndpoint, r.Protocol)
		}
	}
	w.findWorkloads()
	return w
}

// findWorkloads groups the current and the recorded pods into workloads.
func (cs *clusterSnapshot) findWorkloads() {
	byNamespace, isLive := map[string][]identity.Pod{}, map[identity.PodKey]bool{}
	for _, p := range cs.Pods {
		isLive[p.Key()] = true
	}
	for _, key := range slices.SortedFunc(maps.Keys(cs.pods), comparePods) {
		byNamespace[key.Namespace] = append(byNamespace[key.Namespace], cs.pods[key])
	}
	for _, name := range slices.Sorted(maps.Keys(byNamespace)) {
		pods := withoutRunLabels(byNamespace[name], isLive)
		cs.workloads = append(cs.workloads, groupIntoWorkloads(name, cs.withoutRuntimeLabels(pods), pods)...)
	}
	for _, wl := range cs.workloads {
		wl.isRunning = slices.ContainsFunc(wl.pods, func(p identity.Pod) bool { return isLive[p.Key()] })
		if cs.dnsWorkload == nil && wl.isClusterDNS() {
			cs.dnsWorkload = wl
		}
		wl.sharedService = cs.sharedService(wl)
		cs.copyPortsToDeletedPods(wl, isLive)
		if slices.Contains(cs.partialNamespaces, wl.namespace) {
			wl.narrowSelector()
		}
		for _, p := range wl.pods {
			cs.workloadByPod[p.Key()] = wl
		}
	}
}

// runningPods counts the pods of a workload that exist now.
func (cs *clusterSnapshot) runningPods(w *workload) (n int) {
	for _, p := range cs.Pods {
		if cs.workloadByPod[p.Key()] == w {
			n++
		}
	}
	return n
}

func comparePods(a, b identity.PodKey) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

func (cs *clusterSnapshot) hasNamespace(name string) bool {
	return slices.ContainsFunc(cs.Namespaces, func(n identity.Namespace) bool { return n.Name == name })
}

// copyPortsToDeletedPods copies the named ports of one of a workload's live pods to its deleted pods, which are known
// only from flow records and so have no ports.
func (cs *clusterSnapshot) copyPortsToDeletedPods(wl *workload, isLive map[identity.PodKey]bool) {
	n := slices.IndexFunc(wl.pods, func(p identity.Pod) bool { return isLive[p.Key()] })
	if n < 0 {
		return
	}
	for i, p := range wl.pods {
		if !isLive[p.Key()] {
			recorded := cs.pods[p.Key()] // unlike p, it has all its labels
			wl.pods[i].Ports, recorded.Ports = wl.pods[n].Ports, wl.pods[n].Ports
			cs.pods[p.Key()] = recorded
		}
	}
}

// flowSample is one recorded connection, with the pods that had its IPs at the time.
type flowSample struct {
	pods []identity.Pod
	policy.Flow
	dnsAnswers []policy.DNSAnswer
	apiServer  []netip.AddrPort // the endpoints that the record marks as the API server
}

// decide evaluates a sample against the policies of an index, and any further ones.
func (cs *clusterSnapshot) decide(s flowSample, with *policyIndex, further ...policy.Policy) policy.Verdict {
	c := cs.Cluster
	c.Pods = s.pods
	c.Policies = append(with.candidates(s.pods...), further...)
	c.DNSAnswers = slices.Concat(cs.DNSAnswers, s.dnsAnswers)
	c.APIServer = slices.Concat(cs.APIServer, s.apiServer)
	return policy.Decide(c, s.Flow)
}

// needsRule reports whether t needs a new rule in direction d. It does if any of t's connections would be denied once
// the workload is isolated and runs on another node, given only the existing policies' rules. Those must also
// select a new pod of the workload, which has no role yet.
func (cs *clusterSnapshot) needsRule(t *trafficGroup, d policy.Direction) bool {
	return cs.needsRuleWith(t, d, cs.kept)
}

// needsRuleWith is like needsRule, but with other policies than the existing ones.
func (cs *clusterSnapshot) needsRuleWith(t *trafficGroup, d policy.Direction, with *policyIndex, further ...policy.Policy) bool {
	denyAll := policy.Policy{Namespace: t.subject(d).namespace, Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}}
	further = append(slices.Clip(further), denyAll)
	moved := *cs
	moved.Nodes = cs.nodesAfterMove
	isDenied := func(s flowSample) bool {
		v := moved.decide(s, with, further...)
		return d == policy.Egress && !v.Egress.Allowed || d == policy.Ingress && !v.Ingress.Allowed
	}
	for _, s := range t.samples {
		if isDenied(s) {
			return true
		}
		subject := map[policy.Direction]netip.Addr{policy.Egress: s.Source, policy.Ingress: s.Destination}[d]
		i := slices.IndexFunc(s.pods, func(p identity.Pod) bool { return p.Addresses[0] == subject && cs.labelsAtStart[p.Key()] != nil })
		if i >= 0 {
			s.pods = slices.Clone(s.pods)
			if s.pods[i].Labels = cs.labelsAtStart[s.pods[i].Key()]; isDenied(s) {
				return true
			}
		}
	}
	return false
}

// withInferredDNSAnswer returns s with a made-up DNS answer for its destination, if the current policies allow s only
// through a domain name rule. The connection was allowed, so the source must have resolved such a name.
func (cs *clusterSnapshot) withInferredDNSAnswer(s flowSample) flowSample {
	if len(s.pods) == 0 || cs.decide(s, cs.kept).Allowed {
		return s
	}
	for _, p := range cs.kept.candidates(s.pods...) {
		if p.Egress == nil {
			continue
		}
		for _, rule := range *p.Egress {
			for _, peer := range rule.Peers {
				for _, domain := range peer.Domains {
					with := s
					with.dnsAnswers = []policy.DNSAnswer{{Pod: s.pods[0].Key(), Name: exampleDomainName(domain), Address: s.Destination}}
					if cs.decide(with, cs.kept).Allowed {
						return with
					}
				}
			}
		}
	}
	return s
}

// exampleDomainName returns a domain name that matches the pattern d.
func exampleDomainName(d policy.Domain) policy.Domain {
	if d != "" && d[0] == '*' {
		return "any" + d[1:]
	}
	return d
}

// isolatingPolicies returns the names of the NetworkPolicies that isolate any pod of a workload in direction d.
func (cs *clusterSnapshot) isolatingPolicies(wl *workload, d policy.Direction) (names []string) {
	for _, p := range cs.kept.candidates(cs.withAllLabels(wl.pods)...) {
		if p.Tier == policy.NetworkPolicy && p.RulesFor(d) != nil && p.Namespace == wl.namespace && cs.selectsAnyPod(p.Subject, wl) {
			names = append(names, p.Key().String())
		}
	}
	return names
}

// withAllLabels returns the pods of a workload as Services and current policies see them.
func (cs *clusterSnapshot) withAllLabels(pods []identity.Pod) (all []identity.Pod) {
	for _, p := range pods {
		all = append(all, cs.pods[p.Key()])
	}
	return all
}

// selectsAnyPod reports whether a selector matches a pod of a workload, with all of that pod's labels.
func (cs *clusterSnapshot) selectsAnyPod(selector labels.Selector, wl *workload) bool {
	return selector != nil && slices.ContainsFunc(wl.pods, func(p identity.Pod) bool { return selector.Matches(labels.Set(cs.pods[p.Key()].Labels)) })
}

func (cs *clusterSnapshot) namesInUse() map[policy.Name]bool {
	names := map[policy.Name]bool{}
	for _, p := range slices.Concat(cs.Policies, cs.Audited) {
		names[p.Key()] = true
	}
	return names
}

// inPodCIDR reports whether a is in the pod CIDR of any node.
func (cs *clusterSnapshot) inPodCIDR(a netip.Addr) bool {
	return slices.ContainsFunc(cs.Nodes, func(n policy.Node) bool {
		return slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(a) })
	})
}
