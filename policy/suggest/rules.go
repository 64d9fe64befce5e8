package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// peerKind classifies the peers of a rule. Rules are emitted in this order.
type peerKind int

const (
	dnsPeers peerKind = iota
	workloadPeers
	memberPeers // the other pods of the same StatefulSet
	apiServerPeers
	nodePeers
	serviceClients // the outside clients that a Service accepts through any node
	domainPeers
	externalPeers
	unresolvedIPPeers // external IPs beside a domain, which are never widened
	publicClients     // a few clients with public IPs
	internetClients   // all public IPs of one family
)

// peerKindFor returns the kind of rule that allows t in direction d.
func (t *trafficGroup) peerKindFor(d policy.Direction) peerKind {
	other := t.peer(d)
	switch {
	case t.mayComeFromAnyNode():
		return nodePeers
	case other.apiServer:
		return apiServerPeers
	case other.domain != "":
		return domainPeers
	case t.isDeclared:
		return memberPeers
	case t.isDNS() && (d == policy.Egress || other.workload != nil):
		return dnsPeers
	case other.workload != nil && t.from.workload == t.to.workload && other.hasStatefulSet():
		return memberPeers
	case other.workload != nil:
		return workloadPeers
	case other.node != "":
		return nodePeers
	case d == policy.Ingress && isPublic(other.address):
		return publicClients
	case t.sharesPortWithDomain:
		return unresolvedIPPeers
	}
	return externalPeers
}

// peerPorts is one peer of a workload, with the ports that must be allowed for it.
type peerPorts struct {
	endpoint
	peerKind
	ports     []policy.Port
	frontends []frontend.Port // the Services' ports that lead to ports
	rangeNote string          // explanation for the user, set if ports has a range that includes unrecorded ports
	traffic   []*trafficGroup // what the ports are for
}

// peerList holds the peers that need a rule.
type peerList []*peerPorts

// add records that a peer needs the port of t.
func (l *peerList) add(peer endpoint, kind peerKind, t *trafficGroup) {
	n := slices.IndexFunc(*l, func(n *peerPorts) bool { return n.endpoint == peer && n.peerKind == kind })
	if n < 0 {
		n = len(*l)
		*l = append(*l, &peerPorts{endpoint: peer, peerKind: kind})
	}
	(*l)[n].addPort(t)
}

// neededTraffic returns the traffic of the workloads in direction d, except what existing policies or the given ingress
// rules already allow. The workloads must share a namespace.
func (r *Result) neededTraffic(workloads []*workload, d policy.Direction, given ...rule) []*trafficGroup {
	var further []policy.Policy
	if len(given) > 0 {
		further = []policy.Policy{{Namespace: workloads[0].namespace, Subject: labels.Everything(), Ingress: plainRules(given)}}
	}
	var needed []*trafficGroup
	for _, w := range workloads {
		for _, t := range r.allowedTrafficOf[w] {
			if t.subject(d).workload == w && r.snapshot.needsRuleWith(t, d, r.snapshot.kept, further...) {
				needed = append(needed, t)
			}
		}
	}
	slices.SortFunc(needed, func(a, b *trafficGroup) int { return cmp.Compare(a.position, b.position) })
	return needed
}

// rulesFor returns the rules that allow some traffic of s in direction d.
func (r *Result) rulesFor(s *workload, d policy.Direction, traffic []*trafficGroup) []rule {
	var needed peerList
	public := r.publicPorts(s)
	if d == policy.Ingress {
		traffic = r.addServiceClients(s, &needed, traffic, public)
	}
	maybeRestricted := peerPorts{peerKind: internetClients}
	mayDenyPrivateClients := false
	for _, t := range traffic {
		peer, kind := t.peer(d), t.peerKindFor(d)
		if kind == publicClients && public.likely[t.portText()] {
			mayDenyPrivateClients = mayDenyPrivateClients || hasPrivateIPs(peer.network)
			peer, kind = endpoint{address: internetOf(peer.address).Addr()}, internetClients
			if !public.certain[t.portText()] {
				maybeRestricted.addPort(t)
			}
		}
		// The repair of a single workload keeps the selectors of its peers, also among policies by namespace.
		if r.snapshot.byNamespace && peer.workload != nil && (s == r.snapshot.wholeNamespace(s.namespace) || peer.selector == nil) {
			if r.snapshot.clients[peer.workload] && peer.selector == nil {
				r.addUndecided("%s, so its rule admits its whole namespace; add one, such as app", peer.displayName()+reasonNoLabel)
			}
			peer = r.snapshot.peerOfNamespace(peer)
		}
		needed.add(peer, kind, t)
	}
	rules := r.buildRules(s, d, needed)
	if mayDenyPrivateClients {
		r.addNote("%s gets a rule for the internet, which denies private IPs; add any private clients that only an older agent recorded, because it merged them with public IPs", s)
	}
	if len(maybeRestricted.ports) > 0 {
		maybeRestricted.compactPorts()
		r.addUndecided("%s has clients in several public networks at %s; the rule allows the whole internet, "+
			"so list the clients' networks instead unless the port is public", s, portList(maybeRestricted.ports))
	}
	return rules
}

// buildRules returns the rules for the peers. Peers of the same kind that need the same ports share a rule.
func (r *Result) buildRules(s *workload, d policy.Direction, neededPeers peerList) (rules []rule) {
	for _, n := range neededPeers {
		n.compactPorts()
	}
	slices.SortStableFunc(neededPeers, func(a, b *peerPorts) int { return cmp.Compare(a.peerKind, b.peerKind) })
	for len(neededPeers) > 0 {
		first := neededPeers[0]
		var peerGroup, rest []*peerPorts
		for _, n := range neededPeers {
			if n.peerKind == first.peerKind && slices.Equal(n.ports, first.ports) {
				peerGroup = append(peerGroup, n)
			} else {
				rest = append(rest, n)
			}
		}
		rule := r.buildRule(s, d, peerGroup)
		r.addWideningReasons(&rule, peerGroup)
		if slices.Contains([]peerKind{externalPeers, publicClients, internetClients}, first.peerKind) {
			rule.Name += r.snapshot.restrictionComment(peerGroup)
		}
		r.explainPodRange(&rule)
		if len(rule.Peers) > 0 { // the API reads a rule without peers as one for all peers
			rules = append(rules, rule)
		}
		neededPeers = rest
	}
	return rules
}

// addPort adds the port of t. For DNS it adds both UDP and TCP, because clients retry truncated responses over TCP.
func (pp *peerPorts) addPort(t *trafficGroup) {
	pp.traffic = append(pp.traffic, t)
	protocols := []identity.Protocol{protocolOf(t.protocol)}
	if pp.peerKind == dnsPeers {
		protocols = []identity.Protocol{identity.UDP, identity.TCP}
	}
	for _, protocol := range protocols {
		p := policy.Port{Protocol: protocol, First: t.port, Last: t.port}
		if name := portName(t.to.workload, protocol, t.port); name != "" && pp.peerKind != dnsPeers && !t.needsPortNumber {
			p = policy.Port{Protocol: protocol, Name: name}
		}
		if t.to.apiServer {
			// represents whichever port the endpoints have
			p.First, p.Last = policy.APIServicePort, policy.APIServicePort
		}
		if !slices.Contains(pp.ports, p) {
			pp.ports, pp.frontends = append(pp.ports, p), append(pp.frontends, t.frontends...)
		}
	}
}

// compactPorts sorts the ports, and replaces more than manyPortsThreshold numbers of one server and protocol with a
// range. The ports of different servers are not joined, because a scraper's would then span a namespace's databases.
func (pp *peerPorts) compactPorts() {
	slices.SortFunc(pp.ports, func(a, b policy.Port) int {
		return cmp.Or(-cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First), cmp.Compare(a.Name, b.Name))
	})
	// A Service lists its ports, and a range would open the others to all of its clients.
	if len(pp.ports) <= manyPortsThreshold || pp.peerKind == serviceClients {
		return
	}
	numbers := map[trafficKey][]uint16{} // by server and protocol
	serverOf := func(t *trafficGroup) trafficKey {
		return trafficKey{to: endpoint{workload: t.to.workload}, protocol: t.protocol}
	}
	for _, t := range pp.traffic {
		if slices.Contains(pp.ports, policy.Port{Protocol: protocolOf(t.protocol), First: t.port, Last: t.port}) {
			numbers[serverOf(t)] = append(numbers[serverOf(t)], t.port)
		}
	}
	for _, t := range pp.traffic {
		seen := slices.Compact(slices.Sorted(slices.Values(numbers[serverOf(t)])))
		if delete(numbers, serverOf(t)); len(seen) <= manyPortsThreshold {
			continue
		}
		span := policy.Port{Protocol: protocolOf(t.protocol), First: seen[0], Last: seen[len(seen)-1]}
		pp.rangeNote = fmt.Sprintf("%d ports were seen from %d to %d", len(seen), span.First, span.Last)
		pp.ports = append(slices.DeleteFunc(pp.ports, func(p policy.Port) bool {
			return p.Protocol == span.Protocol && span.First <= p.First && p.Last <= span.Last
		}), span)
	}
}

// portName returns the container port name that all pods of w declare for the given number and protocol, or "" if they
// have none in common.
func portName(w *workload, protocol identity.Protocol, number uint16) string {
	if w == nil {
		return ""
	}
	for _, p := range w.pods[0].Ports {
		resolvesToNumber := func(pod identity.Pod) bool {
			return slices.Equal(identity.PortNumbers(pod.Ports, protocol, p.Name), []uint16{number})
		}
		if p.Name != "" && p.Protocol == protocol && !slices.ContainsFunc(w.pods, func(pod identity.Pod) bool { return !resolvesToNumber(pod) }) {
			return p.Name
		}
	}
	return ""
}

// isDNS reports whether the traffic goes to port 53, or to a port whose name starts with "dns".
func (k trafficKey) isDNS() bool {
	p := protocolOf(k.protocol)
	return (p == identity.UDP || p == identity.TCP) && (k.port == 53 || strings.HasPrefix(portName(k.to.workload, p, k.port), "dns"))
}

// buildRule returns one rule for peers of the same kind that need the same ports.
func (r *Result) buildRule(s *workload, d policy.Direction, peerGroup []*peerPorts) rule {
	first := peerGroup[0]
	built := rule{Rule: policy.Rule{Ports: first.ports}}
	switch first.peerKind {
	case domainPeers:
		return rule{Rule: domainRule(peerGroup)}
	case unresolvedIPPeers:
		return rule{Rule: unresolvedIPRule(peerGroup)}
	case nodePeers:
		return r.nodeRule(s, d, peerGroup)
	case serviceClients:
		return rule{r.serviceClientsRule(s, peerGroup), true}
	case internetClients:
		return rule{r.snapshot.internetRule(peerGroup), true}
	case apiServerPeers:
		built.Name, built.Peers = "the Kubernetes API server", []policy.Peer{{APIServer: true}}
		return built
	case dnsPeers:
		// A policy by namespace does not open an application's own DNS server to the cluster, so neither may its
		// successor.
		isPrivate := s.namespace != policy.DNSNamespace && (r.snapshot.byNamespace || r.snapshot.isTightened(s, d))
		if d == policy.Ingress && !isPrivate && !r.snapshot.isForOneConnection {
			return r.clusterDNSRule(first.ports)
		}
		built.widen("DNS over UDP and TCP, because a large answer needs TCP")
	case publicClients:
		built.Name = "outside the cluster"
		// A history merges IPs only if there are many. Many clients in few networks are no sample of the internet.
		if slices.ContainsFunc(peerGroup, func(p *peerPorts) bool { return p.prefix().IsSingleIP() }) {
			r.addUndecided("%s has few clients on the internet at %s; the rule allows only those, so use 0.0.0.0/0 if the port is public", s, portList(first.ports))
		}
	case externalPeers:
		if built.Name = "outside the cluster"; d == policy.Ingress {
			r.addNote("%s admits only the recorded private clients at %s; put their network in the rule if other hosts use that port", s, portList(first.ports))
		}
	}
	peers, podReasons := r.snapshot.podPeers(s, peerGroup)
	blocks, blockReasons := r.snapshot.blockPeers(peerGroup)
	built.Peers = append(peers, blocks...)
	built.widen(slices.Concat(podReasons, blockReasons)...)
	return built
}

// podPeers returns the peers for the workloads in a rule. Several workloads of one namespace share a peer if one
// selector matches exactly their pods.
func (cs *clusterSnapshot) podPeers(s *workload, peerGroup []*peerPorts) (peers []policy.Peer, wideningNotes []string) {
	byNamespace := map[string][]*workload{}
	var order []string
	for _, n := range peerGroup {
		if n.workload == nil {
			continue
		}
		if byNamespace[n.namespace] == nil {
			order = append(order, n.namespace)
		}
		byNamespace[n.namespace] = append(byNamespace[n.namespace], n.workload)
	}
	for _, namespace := range order {
		var selectors []labels.Selector
		workloads := byNamespace[namespace]
		if wl, what := cs.sharedSelector(namespace, workloads); wl != nil {
			selectors, wideningNotes = []labels.Selector{wl}, append(wideningNotes, what)
		} else {
			for _, wl := range workloads {
				selectors, wideningNotes = append(selectors, wl.selector), append(wideningNotes, wl.peerReason())
			}
		}
		for _, selector := range selectors {
			peer := policy.Peer{OwnNamespace: namespace == s.namespace, Pods: selector}
			if !peer.OwnNamespace {
				peer.Namespaces = labels.SelectorFromSet(labels.Set{identity.NameLabel: namespace})
			}
			peers = append(peers, peer)
		}
	}
	return peers, wideningNotes
}

// minSharedWorkloads is the minimum number of workloads that may be merged into one selector.
const minSharedWorkloads = 3

// sharedSelector returns a selector that matches exactly the given workloads of a namespace, and a note that names
// them. It returns nil if there is none.
func (cs *clusterSnapshot) sharedSelector(namespace string, workloads []*workload) (labels.Selector, string) {
	if len(workloads) < minSharedWorkloads || cs.byNamespace || slices.Contains(cs.partialNamespaces, namespace) {
		return nil, ""
	}
	var names []string
	var selectedPods []identity.Pod
	var others []*workload
	for _, wl := range cs.workloads {
		switch {
		case wl.namespace != namespace:
		case slices.Contains(workloads, wl):
			selectedPods = append(selectedPods, wl.pods...)
			names = append(names, wl.shortName())
		default:
			others = append(others, wl)
		}
	}
	hasCommonLabel := len(commonStableLabels(selectedPods)) > 0
	if len(others) == 0 && !hasCommonLabel {
		return labels.Everything(), "all pods of " + namespace + ", because each of its workloads was recorded and they share no label"
	}
	if !hasCommonLabel {
		return nil, ""
	}
	otherPods := podsExcept(others)
	selector := minimalSelector(selectedPods, otherPods)
	if slices.ContainsFunc(otherPods, func(p identity.Pod) bool { return selector.Matches(labels.Set(p.Labels)) }) {
		return nil, ""
	}
	return selector, "the label that " + joinNames(names) + " share"
}

// joinNames joins names with commas, and abbreviates a long list.
func joinNames(names []string) string {
	const maxNames = 5
	return phrase.ListWithOthers(names, maxNames)
}
