//go:build kernel

package datapathtest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// randomGenerator generates small random clusters and flows.
type randomGenerator struct{ *rand.Rand }

func (r randomGenerator) withPercentChance(percent int) bool { return r.IntN(100) < percent }

// verdictCounts counts a test's random flows by their expected verdict.
type verdictCounts struct{ allowed, denied int }

func (c *verdictCounts) count(allowed bool) {
	if allowed {
		c.allowed++
	} else {
		c.denied++
	}
}

// needMoreClusters reports whether a test must check another random cluster. It must check at least minClusters, and
// continue until it has seen both allowed and denied flows, because several clusters in a row can produce only one
// verdict.
func (c *verdictCounts) needMoreClusters(checked, minClusters int) bool {
	return checked < minClusters || c.allowed == 0 || c.denied == 0
}

func pickRandom[T any](r randomGenerator, from ...T) T { return from[r.IntN(len(from))] }

// cluster returns the lab's cluster with random labels, named ports, policies, DNS answers and API server endpoints. It
// omits some remote pods, as if their events had not arrived yet.
func (r randomGenerator) cluster(l *lab) policy.Cluster {
	c := l.cluster()
	c.Pods = slices.DeleteFunc(c.Pods, func(p identity.Pod) bool { return !l.isLocalPodIP(p.Addresses[0]) && r.withPercentChance(20) })
	for i := range c.Pods {
		p := &c.Pods[i]
		p.Labels = map[string]string{"app": pickRandom(r, "a", "b", "c")}
		if r.withPercentChance(50) {
			p.Labels["role"] = pickRandom(r, "x", "y")
		}
		for _, name := range []string{"web", "api"} {
			p.Ports = append(p.Ports, identity.NamedPort{Name: name, Protocol: r.protocol(), Number: pickRandom(r, echoPorts...)})
		}
	}
	for i := range 1 + r.IntN(7) {
		c.Policies = append(c.Policies, r.policy(fmt.Sprintf("policy%d", i)))
	}
	for range r.IntN(30) {
		e := pickRandom(r, l.endpoints()...)
		c.DNSAnswers = append(c.DNSAnswers, policy.DNSAnswer{Pod: pickRandom(r, c.Pods...).Key(), Name: pickRandom[policy.Domain](r, "a.example", "b.a.example"), Address: pickRandom(r, e.addresses...)})
	}
	for range r.IntN(12) {
		host := pickRandom(r, l.mesh.endpoint, l.outside.endpoint)
		c.APIServer = append(c.APIServer, netip.AddrPortFrom(pickRandom(r, slices.Concat(host.addresses, remoteNodeIPs)...), pickRandom(r, echoPorts...)))
	}
	return c
}

func (r randomGenerator) protocol() identity.Protocol {
	return pickRandom(r, identity.TCP, identity.TCP, identity.UDP, identity.SCTP)
}

func (r randomGenerator) policy(name string) policy.Policy {
	p := policy.Policy{Namespace: pickRandom(r, "even", "odd"), Name: name, Subject: r.selector("app", "a", "b", "c")}
	if r.withPercentChance(60) {
		p.Namespace, p.Namespaces = "", r.selector("team", "even", "odd")
		p.Tier, p.Priority = pickRandom(r, policy.Admin, policy.Baseline), int32(r.IntN(3))
	}
	if r.withPercentChance(70) {
		p.Ingress = r.rules(p.Tier, policy.Ingress)
	}
	if p.Ingress == nil || r.withPercentChance(40) {
		p.Egress = r.rules(p.Tier, policy.Egress)
	}
	return p
}

// sameNamespacePolicy returns a ClusterNetworkPolicy that comes first in its tier, and whose first rule selects the
// subject's namespace. Other random policies rarely have subjects and such peers in both namespaces.
func (r randomGenerator) sameNamespacePolicy() policy.Policy {
	all := labels.Everything()
	rules := policy.Rules{
		{Action: pickRandom(r, policy.Accept, policy.Pass), AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: all}}},
		{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Namespaces: all, Pods: all}}},
	}
	if r.withPercentChance(30) {
		rules[0].Action, rules[1].Action = policy.Deny, policy.Accept
	}
	p := policy.Policy{Name: "isolate", Tier: pickRandom(r, policy.Admin, policy.Baseline), Namespaces: all, Subject: all}
	if r.withPercentChance(50) {
		p.Ingress = &rules
	} else {
		p.Egress = &rules
	}
	return p
}

func (r randomGenerator) rules(t policy.Tier, d policy.Direction) *policy.Rules {
	var rules policy.Rules
	for range r.IntN(4) {
		rule := policy.Rule{AllPeers: r.withPercentChance(20), AllPorts: r.withPercentChance(35)}
		if t != policy.NetworkPolicy {
			rule.Action = pickRandom(r, policy.Accept, policy.Deny, policy.Pass)
		}
		for range 1 + r.IntN(2) {
			rule.Peers = append(rule.Peers, r.peer(t))
			rule.Ports = append(rule.Ports, r.port())
		}
		if rule.Action == policy.Accept && d == policy.Egress && r.withPercentChance(50) {
			rule.Peers = append(rule.Peers, policy.Peer{Domains: []policy.Domain{pickRandom[policy.Domain](r, "a.example", "*.a.example", "*.example")}})
		}
		if t == policy.NetworkPolicy && r.withPercentChance(40) {
			rule.Peers = append(rule.Peers, policy.Peer{APIServer: true})
			rule.Ports = append(rule.Ports, pickRandom(r, r.port(), policy.Port{Protocol: identity.TCP, First: policy.APIServicePort, Last: policy.APIServicePort}))
		}
		r.maybeEnlargeRule(&rule)
		if rule.AllPeers {
			rule.Peers = nil // only an empty list in an API object means all peers
		}
		rules = append(rules, rule)
	}
	if len(rules) > 0 && r.withPercentChance(10) {
		for range 8 {
			rule := pickRandom(r, rules...)
			rule.AllPorts, rule.Ports = false, nil
			for range 6 {
				first := pickRandom(r, echoPorts...) + uint16(r.IntN(6))
				rule.Ports = append(rule.Ports, policy.Port{Protocol: r.protocol(), First: first, Last: first + uint16(r.IntN(2))})
			}
			rules = append(rules, rule)
		}
	}
	return &rules
}

// maybeEnlargeRule sometimes adds many ports, CIDRs or exceptions to a rule, to exercise the compiler's path for rules
// that are too large for one combined nftables set.
func (r randomGenerator) maybeEnlargeRule(rule *policy.Rule) {
	if r.withPercentChance(10) {
		for i := range uint16(10) {
			first := pickRandom(r, echoPorts...) + 2*i
			rule.Ports = append(rule.Ports, policy.Port{Protocol: r.protocol(), First: first, Last: first + uint16(r.IntN(2))})
		}
	}
	if r.withPercentChance(10) {
		for range pickRandom(r, 50, 700) {
			a := netip.AddrFrom4(pickRandom(r, [4]byte{10, 244, byte(1 + r.IntN(2)), byte(r.IntN(16))}, [4]byte{192, 0, 2, byte(r.IntN(8))}, [4]byte{198, 18, byte(r.IntN(256)), byte(r.IntN(256))}))
			rule.Peers = append(rule.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(a, 32)}})
		}
	}
	if r.withPercentChance(10) {
		b := &policy.IPBlock{CIDR: netip.MustParsePrefix("0.0.0.0/0")}
		for range 50 {
			b.Except = append(b.Except, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 244, byte(1 + r.IntN(2)), byte(r.IntN(16))}), 32))
		}
		rule.Peers = append(rule.Peers, policy.Peer{Block: b})
	}
}

func (r randomGenerator) selector(key string, values ...string) labels.Selector {
	switch r.IntN(4) {
	case 0:
		return labels.Everything()
	case 1:
		return mustParseSelector(fmt.Sprintf("%s notin (%s)", key, pickRandom(r, values...)))
	}
	return mustParseSelector(key + "=" + pickRandom(r, values...))
}

func mustParseSelector(s string) labels.Selector {
	selector, err := labels.Parse(s)
	if err != nil {
		panic(err)
	}
	return selector
}

func (r randomGenerator) peer(t policy.Tier) policy.Peer {
	switch r.IntN(5) {
	case 0:
		if t != policy.NetworkPolicy {
			return policy.Peer{Nodes: r.selector("node", "own", "remote")}
		}
		return policy.Peer{OwnNamespace: true, Pods: r.selector("role", "x", "y")}
	case 1:
		return policy.Peer{Namespaces: r.selector("team", "even", "odd"), Pods: labels.Everything()}
	case 2:
		return policy.Peer{Namespaces: r.selector("team", "even", "odd"), Pods: r.selector("app", "a", "b", "c")}
	case 3:
		if t != policy.NetworkPolicy && r.withPercentChance(50) {
			return policy.Peer{OwnNamespace: true, Pods: r.selector("role", "x", "y")}
		}
	}
	return policy.Peer{Block: r.ipBlock()}
}

func (r randomGenerator) ipBlock() *policy.IPBlock {
	b := &policy.IPBlock{CIDR: netip.MustParsePrefix(pickRandom(r, "0.0.0.0/0", "10.244.0.0/16", "10.244.2.0/24", "10.244.1.8/29", "192.0.2.0/24", "::/0", "fd00::/16", "fd00:2::/64", "2001:db8::/32"))}
	for range r.IntN(3) {
		except := netip.MustParsePrefix(pickRandom(r, "10.244.1.8/30", "10.244.2.11/32", "192.0.2.128/25", "192.0.2.2/32", "10.244.2.1/32", "fd00:1::/112", "fd00:2::10/128", "2001:db8::/64"))
		if except.Addr().Is4() == b.CIDR.Addr().Is4() && b.CIDR.Contains(except.Addr()) && except.Bits() > b.CIDR.Bits() {
			b.Except = append(b.Except, except)
		}
	}
	return b
}

func (r randomGenerator) port() policy.Port {
	protocol := r.protocol()
	switch r.IntN(4) {
	case 0:
		return policy.Port{Protocol: protocol, Name: pickRandom(r, "web", "api")}
	case 1:
		return policy.Port{Protocol: protocol, First: 0, Last: 65535}
	case 2:
		first := pickRandom(r, echoPorts...)
		return policy.Port{Protocol: protocol, First: first, Last: first + uint16(r.IntN(3000))}
	}
	n := pickRandom(r, echoPorts...)
	return policy.Port{Protocol: protocol, First: n, Last: n}
}

// flows returns random connections in which at least one endpoint is a local pod.
func (r randomGenerator) flows(l *lab, count int) []testFlow {
	ends := l.endpoints()
	var out []testFlow
	for len(out) < count {
		from, to := pickRandom(r, ends...), pickRandom(r, ends...)
		family := r.IntN(2)
		f := testFlow{from: from, to: to, Flow: policy.Flow{
			Source: r.address(from, family), Destination: r.address(to, family),
			Protocol: pickRandom(r, identity.TCP, identity.TCP, identity.UDP, identity.UDP, identity.SCTP, protoICMP), Port: pickRandom(r, echoPorts...),
		}}
		if f.Protocol == protoICMP && family == 1 {
			f.Protocol = protoICMPv6
		}
		if f.Protocol == protoICMP || f.Protocol == protoICMPv6 {
			f.Port = 0
		}
		if from.ns == l.outside.ns && l.isLocalPodIP(f.Destination) {
			// Pod IPs are not reachable from outside, so external clients use a NodePort.
			f.Protocol, f.Port = pickRandom(r, identity.TCP, identity.UDP), pickRandom(r, echoPorts...)
			f.serviceAddr = l.nodePort(f.Destination, f.Port)
		}
		if from.ns != to.ns && (l.isLocalPodIP(f.Source) || l.isLocalPodIP(f.Destination)) {
			out = append(out, f)
		}
	}
	return out
}

// address returns a random address of an endpoint in a family. An endpoint's addresses alternate between IPv4 and IPv6.
func (r randomGenerator) address(e endpoint, family int) netip.Addr {
	return e.addresses[2*r.IntN(len(e.addresses)/2)+family]
}
