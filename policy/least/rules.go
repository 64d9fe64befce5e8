package least

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// kind is what the peers of a rule have in common. Rules stand in this order.
type kind int

const (
	nameServers kind = iota
	pods
	nodes
	outside
)

// kind returns the kind of rule that allows traffic at its end of a direction.
func (t *traffic) kind(d policy.Direction) kind {
	other := t.other(d)
	switch {
	case t.dns() && (d == policy.Egress || other.workload != nil):
		return nameServers
	case other.workload != nil:
		return pods
	case other.node != "":
		return nodes
	}
	return outside
}

// apiServer is the port of the Kubernetes API on nodes, as kubeadm and others have it.
const apiServer = 6443

// need is the ports that a party uses, or has.
type need struct {
	party
	kind
	ports []policy.Port
	wider string // how many ports they stand for, if others are among them
}

// rules returns the rules that a workload needs in a direction: none for what would be allowed without.
func (r *Result) rules(s *workload, d policy.Direction) policy.Rules {
	return r.rulesFor(s, d, func(p party) bool { return p.domain == "" })
}

// rulesFor returns those for some of the parties at the other end.
func (r *Result) rulesFor(s *workload, d policy.Direction, some func(party) bool) policy.Rules {
	var needs []*need
	for _, t := range r.kept {
		if t.end(d).workload != s || !some(t.other(d)) || !r.world.needsRule(t, d) {
			continue
		}
		n := slices.IndexFunc(needs, func(n *need) bool { return n.party == t.other(d) && n.kind == t.kind(d) })
		if n < 0 {
			n = len(needs)
			needs = append(needs, &need{party: t.other(d), kind: t.kind(d)})
		}
		needs[n].add(t)
	}
	for _, n := range needs {
		n.finish()
	}
	slices.SortStableFunc(needs, func(a, b *need) int { return cmp.Compare(a.kind, b.kind) })
	rules := policy.Rules{}
	for len(needs) > 0 {
		first := needs[0]
		var alike, rest []*need
		for _, n := range needs {
			if n.kind == first.kind && slices.Equal(n.ports, first.ports) {
				alike = append(alike, n)
			} else {
				rest = append(rest, n)
			}
		}
		rules = append(rules, r.rule(s, d, alike))
		needs = rest
	}
	return rules
}

// add adds the port of traffic, and for DNS that of the other protocol: who gets too long an answer asks again by TCP.
func (n *need) add(t *traffic) {
	protocols := []identity.Protocol{protocolOf(t.protocol)}
	if n.kind == nameServers {
		protocols = []identity.Protocol{identity.UDP, identity.TCP}
	}
	for _, protocol := range protocols {
		p := policy.Port{Protocol: protocol, First: t.port, Last: t.port}
		if name := portName(t.to.workload, protocol, t.port); name != "" && n.kind != nameServers {
			p = policy.Port{Protocol: protocol, Name: name}
		}
		if !slices.Contains(n.ports, p) {
			n.ports = append(n.ports, p)
		}
	}
}

// finish puts the ports in order, and makes a range of many.
func (n *need) finish() {
	slices.SortFunc(n.ports, func(a, b policy.Port) int {
		return cmp.Or(-cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First), cmp.Compare(a.Name, b.Name))
	})
	for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		var named, numbered []policy.Port
		for _, p := range n.ports {
			if p.Protocol == protocol && p.Name == "" {
				numbered = append(numbered, p)
			} else {
				named = append(named, p)
			}
		}
		if len(numbered) > manyPorts {
			last := numbered[len(numbered)-1].Last
			n.wider = fmt.Sprintf("%d ports were seen from %d to %d", len(numbered), numbered[0].First, last)
			n.ports = append(named, policy.Port{Protocol: protocol, First: numbered[0].First, Last: last})
		}
	}
}

// portName returns what all pods of a workload call a port, if they do.
func portName(w *workload, protocol identity.Protocol, number uint16) string {
	if w == nil {
		return ""
	}
	for _, p := range w.pods[0].Ports {
		means := func(pod identity.Pod) bool {
			return slices.Equal(identity.PortNumbers(pod.Ports, protocol, p.Name), []uint16{number})
		}
		if p.Name != "" && p.Protocol == protocol && !slices.ContainsFunc(w.pods, func(pod identity.Pod) bool { return !means(pod) }) {
			return p.Name
		}
	}
	return ""
}

// dns reports whether the traffic asks a name server: some have a port of their own, and its name says so.
func (w way) dns() bool {
	p := protocolOf(w.protocol)
	return (p == identity.UDP || p == identity.TCP) && (w.port == 53 || strings.HasPrefix(portName(w.to.workload, p, w.port), "dns"))
}

// rule returns the rule for all parties of a kind that need the same ports.
func (r *Result) rule(s *workload, d policy.Direction, alike []*need) policy.Rule {
	if alike[0].domain != "" {
		return named(alike)
	}
	rule := policy.Rule{Ports: alike[0].ports}
	var words []string
	if alike[0].wider != "" {
		words = append(words, alike[0].wider)
	}
	switch alike[0].kind {
	case nameServers:
		words = append(words, "DNS")
		if d == policy.Ingress {
			rule.Peers = []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}
			rule.Name = "cluster DNS"
			return rule
		}
	case nodes:
		var names []string
		for _, n := range alike {
			if !slices.Contains(names, n.node) {
				names = append(names, n.node)
			}
		}
		if n := alike[0]; d == policy.Egress && len(n.ports) == 1 && n.ports[0].First == apiServer {
			words = append(words, "the Kubernetes API")
		}
		words = append(words, "node "+list(names))
	case outside:
		words = append(words, "outside the cluster")
	}
	peers, wider := r.world.podPeers(s, alike)
	blocks, more := r.world.blockPeers(alike)
	rule.Peers = append(peers, blocks...)
	rule.Name = strings.Join(append(append(words, wider...), more...), "; ")
	return rule
}

// podPeers returns peers for the workloads among the parties: one for several of a namespace where one selector selects all
// their pods and no other.
func (w *world) podPeers(s *workload, alike []*need) (peers []policy.Peer, wider []string) {
	spaces := map[string][]*workload{}
	var order []string
	for _, n := range alike {
		if n.workload == nil {
			continue
		}
		if spaces[n.namespace] == nil {
			order = append(order, n.namespace)
		}
		spaces[n.namespace] = append(spaces[n.namespace], n.workload)
	}
	for _, namespace := range order {
		var selectors []labels.Selector
		some := spaces[namespace]
		if one, what := w.together(namespace, some); one != nil {
			selectors, wider = []labels.Selector{one}, append(wider, what)
		} else {
			for _, one := range some {
				selectors = append(selectors, one.selector)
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
	return peers, wider
}

// enough is how many workloads are worth one selector for all.
const enough = 3

// together returns the selector of several workloads of a namespace, with their names, if one selects them and no others.
func (w *world) together(namespace string, some []*workload) (labels.Selector, string) {
	if len(some) < enough {
		return nil, ""
	}
	var names []string
	var inside, besides []identity.Pod
	for _, one := range w.workloads {
		switch {
		case one.namespace != namespace:
		case slices.Contains(some, one):
			inside = append(inside, one.pods...)
			names = append(names, one.shortName())
		default:
			besides = append(besides, one.pods...)
		}
	}
	if len(besides) == 0 {
		return labels.Everything(), "all pods of " + namespace
	}
	if len(common(inside)) == 0 {
		return nil, ""
	}
	selector := selectorOf(inside, besides)
	if slices.ContainsFunc(besides, func(p identity.Pod) bool { return selector.Matches(labels.Set(p.Labels)) }) {
		return nil, ""
	}
	return selector, "these are " + list(names)
}

// list is names for people, a few of many.
func list(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d others", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
