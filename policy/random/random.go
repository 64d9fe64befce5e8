// Package random generates small clusters and flows for property tests, deterministically from a seed. It draws labels,
// ports and CIDRs from small sets, so that rules often match, and it covers every kind of rule, peer and port.
package random

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// generator creates random cluster objects.
type generator struct{ *rand.Rand }

// New returns a random number generator for seed.
func New(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

// Cluster returns a random cluster with two or three nodes.
func Cluster(r *rand.Rand) policy.Cluster {
	s := generator{r}
	var c policy.Cluster
	for i := range 2 + s.IntN(2) {
		c.Nodes = append(c.Nodes, s.randomNode(i+1))
	}
	for i := range 1 + s.IntN(4) {
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: fmt.Sprintf("ns%d", i), Labels: s.randomLabels("team", "env")})
	}
	for i := range 2 + s.IntN(10) {
		c.Pods = append(c.Pods, s.randomPod(c, i))
	}
	for i := range s.IntN(9) {
		c.Policies = append(c.Policies, s.randomPolicy(c, i))
	}
	for range s.IntN(12) {
		c.DNSAnswers = append(c.DNSAnswers, policy.DNSAnswer{Pod: pickRandom(s, c.Pods).Key(), Name: pickRandom(s, queriedNames()), Address: s.randomAddr(c)})
	}
	c.DNSAnswers = append(c.DNSAnswers, s.answersForNetworkPolicies(c)...)
	c.APIServer = s.randomAPIServer(c)
	s.addSameNamespacePeers(&c)
	return c
}

// Replicated returns a random cluster in which every pod has one replica, whose IPs are the original's IPs plus one.
func Replicated(r *rand.Rand) policy.Cluster {
	c := Cluster(r)
	for _, p := range slices.Clone(c.Pods) {
		p.Name += "-replica"
		p.Addresses = slices.Clone(p.Addresses)
		for i, a := range p.Addresses {
			p.Addresses[i] = a.Next()
		}
		c.Pods = append(c.Pods, p)
	}
	return c
}

// Flow returns a random flow in c, with a pod as at least one endpoint.
func Flow(r *rand.Rand, c policy.Cluster) policy.Flow {
	s := generator{r}
	f := policy.Flow{Source: s.randomAddr(c), Destination: s.randomAddr(c)}
	for f.Source.Is4() != f.Destination.Is4() || !s.isRealisticFlow(c, f) {
		f.Source, f.Destination = s.randomAddr(c), s.randomAddr(c)
	}
	f.Protocol = s.randomProtocol()
	f.Port = pickRandom(s, portNumbers())
	f.Hairpin = f.Source == f.Destination && s.IntN(2) == 0
	if s.IntN(6) == 0 {
		f.Port = 0
		f.Protocol = 58
		if f.Source.Is4() {
			f.Protocol = 1
		}
	}
	return s.maybeTargetNamedPeer(c, f)
}

// isRealisticFlow reports whether f could occur in a real cluster. At least one endpoint must be a known pod. If the
// other endpoint is an unassigned pod IP, it must be on a different node, because a node always knows its own pods.
func (g generator) isRealisticFlow(c policy.Cluster, f policy.Flow) bool {
	source, destination := isPodIP(c, f.Source), isPodIP(c, f.Destination)
	if source != destination {
		for _, n := range c.Nodes {
			if isUnassignedPodIP(c, n, f.Source) && inPodCIDR(n, f.Destination) || isUnassignedPodIP(c, n, f.Destination) && inPodCIDR(n, f.Source) {
				return false
			}
		}
	}
	return source || destination
}

func isPodIP(c policy.Cluster, a netip.Addr) bool {
	return slices.ContainsFunc(c.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, a) })
}

func inPodCIDR(n policy.Node, a netip.Addr) bool {
	return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// isUnassignedPodIP reports whether a is in the pod CIDRs of n but belongs to neither a known pod nor the node.
func isUnassignedPodIP(c policy.Cluster, n policy.Node, a netip.Addr) bool {
	return inPodCIDR(n, a) && !slices.Contains(n.MeshIPs, a) && !isPodIP(c, a)
}

func (g generator) randomNode(i int) policy.Node {
	addr := func(format string) netip.Addr { return netip.MustParseAddr(fmt.Sprintf(format, i)) }
	prefix := func(format string) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf(format, i)) }
	n := policy.Node{
		Name:          fmt.Sprintf("node%d", i),
		Labels:        g.randomLabels("zone", "disk"),
		PodCIDRs:      []netip.Prefix{prefix("10.244.%d.0/24"), prefix("fd00:%d::/64")},
		Addresses:     []netip.Addr{addr("172.18.0.%d"), addr("fc00::%d")},
		UnverifiedIPs: []netip.Addr{addr("198.18.0.%d")},
		MeshIPs:       []netip.Addr{addr("10.244.%d.1"), addr("fd00:%d::1")},
	}
	if g.IntN(3) == 0 {
		n.Addresses, n.UnverifiedIPs = n.Addresses[:1], append(n.UnverifiedIPs, n.Addresses[1])
	}
	return n
}

func (g generator) randomPod(c policy.Cluster, i int) identity.Pod {
	p := identity.Pod{
		Namespace: pickRandom(g, c.Namespaces).Name, Name: fmt.Sprintf("pod%d", i), UID: fmt.Sprint(i),
		Created: time.Unix(int64(1000+g.IntN(3)), 0), Labels: g.randomLabels("app", "role"),
	}
	for range g.IntN(3) {
		p.Ports = append(p.Ports, identity.NamedPort{Name: pickRandom(g, portNames()), Protocol: g.randomProtocol(), Number: pickRandom(g, portNumbers())})
	}
	// The small range makes some pods share an IP, as when a terminated pod's IP is reused.
	node, host := 1+g.IntN(len(c.Nodes)), 16+g.IntN(32)
	if g.IntN(8) > 0 || i == 0 { // the first pod always gets an IP, so that flows exist
		p.Addresses = append(p.Addresses, netip.MustParseAddr(fmt.Sprintf("10.244.%d.%d", node, host)))
	}
	if g.IntN(3) > 0 {
		p.Addresses = append(p.Addresses, netip.MustParseAddr(fmt.Sprintf("fd00:%d::%x", node, host)))
	}
	return p
}

func (g generator) randomAddr(c policy.Cluster) netip.Addr {
	switch g.IntN(12) {
	case 0:
		return pickRandom(g, externalAddrs())
	case 1:
		return pickRandom(g, pickRandom(g, c.Nodes).MeshIPs)
	case 2:
		n := pickRandom(g, c.Nodes)
		return pickRandom(g, slices.Concat(n.Addresses, n.UnverifiedIPs))
	case 3:
		if g.IntN(2) == 0 { // an IP of an unknown pod
			return netip.MustParseAddr(fmt.Sprintf(pickRandom(g, []string{"10.244.%d.%d", "fd00:%d::%x"}), 1+g.IntN(len(c.Nodes)), 56+g.IntN(8)))
		}
	}
	if p := pickRandom(g, c.Pods); len(p.Addresses) > 0 {
		return pickRandom(g, p.Addresses)
	}
	return pickRandom(g, externalAddrs())
}

// queriedNames returns the names that pods resolve. The patterns in ruleDomains match them in different combinations.
func queriedNames() []policy.Domain {
	return []policy.Domain{"example.com", "a.example.com", "b.a.example.com", "example.org"}
}

func ruleDomains() []policy.Domain {
	return []policy.Domain{"example.com", "*.example.com", "a.example.com", "*.a.example.com", "*.org"}
}

// NodeLocal is a link-local IP that every node serves to its own pods, as with NodeLocal DNSCache.
const NodeLocal = "169.254.20.10"

func externalAddrs() []netip.Addr {
	return []netip.Addr{
		netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("203.0.113.130"), netip.MustParseAddr("10.9.8.7"),
		netip.MustParseAddr("2001:db8::7"), netip.MustParseAddr("2001:db8::8000:0"), netip.MustParseAddr(NodeLocal),
	}
}

func (g generator) randomPolicy(c policy.Cluster, i int) policy.Policy {
	p := policy.Policy{Namespace: pickRandom(g, c.Namespaces).Name, Name: fmt.Sprintf("policy%d", i), Subject: g.randomSelector("app", "role")}
	if g.IntN(2) == 0 {
		p.Namespace, p.Namespaces = "", g.randomSelector("team", "env", identity.NameLabel)
		p.Tier, p.Priority = pickRandom(g, []policy.Tier{policy.Admin, policy.Baseline}), int32(g.IntN(3))
	}
	switch g.IntN(3) {
	case 0:
		p.Ingress = g.randomRules(p.Tier, policy.Ingress)
	case 1:
		p.Egress = g.randomRules(p.Tier, policy.Egress)
	case 2:
		p.Ingress, p.Egress = g.randomRules(p.Tier, policy.Ingress), g.randomRules(p.Tier, policy.Egress)
	}
	return p
}

func (g generator) randomRules(t policy.Tier, d policy.Direction) *policy.Rules {
	var rules policy.Rules
	for range g.IntN(4) {
		r := policy.Rule{AllPeers: g.IntN(6) == 0, AllPorts: g.IntN(3) == 0}
		if t != policy.NetworkPolicy {
			r.Action = pickRandom(g, []policy.Action{policy.Accept, policy.Deny, policy.Pass})
		}
		for range 1 + g.IntN(3) {
			r.Peers = append(r.Peers, g.randomPeer(t))
		}
		if d == policy.Egress && r.Action == policy.Accept && g.IntN(2) == 0 {
			r.Peers = append(r.Peers, policy.Peer{Domains: []policy.Domain{pickRandom(g, ruleDomains()), pickRandom(g, ruleDomains())}})
		}
		for range 1 + g.IntN(3) {
			r.Ports = append(r.Ports, g.randomPort())
		}
		if t == policy.NetworkPolicy {
			g.maybeAddAPIServerPeer(&r)
		}
		g.maybeEnlargeRule(&r)
		if r.AllPeers {
			r.Peers = nil
		}
		if r.AllPorts {
			r.Ports = nil
		}
		if g.IntN(20) == 0 {
			r = policy.Rule{} // an empty rule, which is what an invalid rule is replaced with in order to fail closed
		}
		rules = append(rules, r)
	}
	return g.maybeAddSimilarRules(t, rules)
}

// randomPeer returns a peer for a policy of tier t. Only ClusterNetworkPolicies can select nodes.
func (g generator) randomPeer(t policy.Tier) policy.Peer {
	switch g.IntN(4) {
	case 0:
		if t != policy.NetworkPolicy {
			return policy.Peer{Nodes: g.randomSelector("zone", "disk")}
		}
		return policy.Peer{OwnNamespace: true, Pods: g.randomSelector("app", "role")}
	case 1:
		return policy.Peer{Namespaces: g.randomSelector("team", "env"), Pods: labels.Everything()}
	case 2:
		return policy.Peer{Namespaces: g.randomSelector("team", "env", identity.NameLabel), Pods: g.randomSelector("app", "role")}
	}
	b := policy.IPBlock{CIDR: netip.MustParsePrefix(pickRandom(g, ruleCIDRs()))}
	for range g.IntN(3) {
		if e := netip.MustParsePrefix(pickRandom(g, ruleCIDRs())); b.CIDR.Bits() < e.Bits() && b.CIDR.Contains(e.Addr()) {
			b.Except = append(b.Except, e)
		}
	}
	return policy.Peer{Block: &b}
}

func ruleCIDRs() []string {
	return []string{
		"0.0.0.0/0", "10.244.0.0/16", "10.244.1.0/24", "10.244.2.16/28", "10.244.1.24/29", "172.18.0.0/16", "172.18.0.2/32",
		"203.0.113.0/24", "203.0.113.128/25", "::/0", "fd00::/16", "fd00:1::/64", "fd00:2::10/124", "2001:db8::/32", "fc00::1/128",
		"10.244.2.1/32", "169.254.0.0/16",
	}
}

func (g generator) randomPort() policy.Port {
	p := policy.Port{Protocol: g.randomProtocol()}
	switch g.IntN(5) {
	case 0:
		p.Last = 65535
	case 1:
		p.First = pickRandom(g, portNumbers())
		p.Last = p.First + uint16(g.IntN(40))
	case 2:
		p.Name = pickRandom(g, portNames())
	default:
		p.First = pickRandom(g, portNumbers())
		p.Last = p.First
	}
	return p
}

func (g generator) randomProtocol() identity.Protocol {
	return pickRandom(g, []identity.Protocol{identity.TCP, identity.TCP, identity.TCP, identity.UDP, identity.SCTP})
}

func (g generator) randomLabels(keys ...string) map[string]string {
	m := map[string]string{}
	for _, k := range keys {
		if v := g.IntN(4); v > 0 {
			m[k] = string(rune('a' + v))
		}
	}
	return m
}

// randomSelector returns a selector on the given label keys, using any of the operators.
func (g generator) randomSelector(keys ...string) labels.Selector {
	text := ""
	for _, k := range keys {
		v, w := string(rune('b'+g.IntN(3))), string(rune('b'+g.IntN(3)))
		if k == identity.NameLabel {
			v, w = fmt.Sprintf("ns%d", g.IntN(4)), fmt.Sprintf("ns%d", g.IntN(4))
		}
		term := [...]string{"", "", k + "=" + v, k + "!=" + v, k + " in (" + v + "," + w + ")", k + " notin (" + v + "," + w + ")", k, "!" + k}[g.IntN(8)]
		if text != "" && term != "" {
			text += ","
		}
		text += term
	}
	sel, err := labels.Parse(text)
	if err != nil {
		return labels.Nothing()
	}
	return sel
}

func portNumbers() []uint16 { return []uint16{53, 80, 81, 90, 8080, 8081} }

func portNames() []string { return []string{"http", "dns", "metrics"} }

func pickRandom[T any](s generator, from []T) T { return from[s.IntN(len(from))] }
