package matrix

import (
	"encoding/binary"
	"math"
	"math/big"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// PortTable evaluates a list of ports at once, without reasons. In its bit sets, bit i represents port i of the list.
//
// A pod's decisions depend only on which of its rules match the peer. policy.Decide therefore runs once for each such
// set of rules and each class of ports that the rules do not distinguish, instead of once for each pair and port.
type PortTable struct {
	matrix      *Matrix
	ports       []Port
	all         *big.Int
	peerFilter  *peerFilter
	byRange     map[policy.Port]*big.Int
	byDecisions map[string]*big.Int // the ports that one direction allows, by the result of appendDecisionKey
}

// PortTable returns a PortTable for the given ports.
func (m *Matrix) PortTable(ports []Port) *PortTable {
	t := &PortTable{matrix: m, ports: ports, all: new(big.Int), byRange: map[policy.Port]*big.Int{}, byDecisions: map[string]*big.Int{}}
	t.peerFilter = newPeerFilter(m.cluster.Policies)
	for i := range ports {
		t.all.SetBit(t.all, i, 1)
	}
	return t
}

// PairVerdicts sets allowed and denied to the ports for which [Matrix.PairCells] returns a single cell with that
// verdict.
func (t *PortTable) PairVerdicts(from, to *Endpoint, allowed, denied *big.Int) {
	allowed.Set(t.all)
	denied.Set(t.all)
	var both big.Int
	hasCommonFamily := false
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		source, hasSource := firstOfFamily(from.Addresses, family)
		destination, hasDestination := firstOfFamily(to.Addresses, family)
		if !hasSource || !hasDestination {
			continue
		}
		hasCommonFamily = true
		src, dst := t.matrix.lookupAddr(source), t.matrix.lookupAddr(destination)
		areTwoPods := src.pod != nil && dst.pod != nil && src.pod != dst.pod
		hasNamedPeer := from.IsAPIServer() || to.IsAPIServer() || to.IsDomain()
		if !areTwoPods || hasNamedPeer || t.matrix.needsFullCluster(src, dst) {
			t.evaluateCells(from, to, allowed, denied)
			return
		}
		if both.Set(t.allowedIn(policy.Ingress, src, dst)); both.Sign() != 0 {
			both.And(&both, t.allowedIn(policy.Egress, src, dst))
		}
		allowed.And(allowed, &both)
		denied.AndNot(denied, &both)
	}
	if !hasCommonFamily {
		allowed.SetInt64(0)
		denied.SetInt64(0)
	}
}

// evaluateCells is PairVerdicts for any two endpoints. It shares no results with other pairs.
func (t *PortTable) evaluateCells(from, to *Endpoint, allowed, denied *big.Int) {
	var endpoints []*addrInfo
	for _, a := range slices.Concat(from.Addresses, from.ReplicaAddresses, to.Addresses, to.ReplicaAddresses) {
		endpoints = append(endpoints, t.matrix.lookupAddr(a))
	}
	for _, source := range from.Addresses {
		for _, destination := range to.Addresses {
			endpoints = append(endpoints, t.matrix.lookupAddr(t.matrix.cluster.ObservedSource(source, destination)))
		}
	}
	allowed.SetInt64(0)
	denied.SetInt64(0)
	for _, class := range t.portClasses(endpoints...) {
		switch cells := t.matrix.PairCells(from, to, t.ports[class.TrailingZeroBits()]); {
		case len(cells) != 1:
		case cells[0].Allowed:
			allowed.Or(allowed, class)
		default:
			denied.Or(denied, class)
		}
	}
}

// allowedIn returns the ports that the decision in direction d allows between two different pods.
func (t *PortTable) allowedIn(d policy.Direction, src, dst *addrInfo) *big.Int {
	key := t.appendDecisionKey(make([]byte, 0, 64), d, src, dst)
	if known := t.byDecisions[string(key)]; known != nil {
		return known
	}
	if d == policy.Egress { // the server's policies do not matter, and may have a rule for each of many clients
		server := *dst
		server.policyIndexes, dst = nil, &server
	}
	allowed := new(big.Int)
	f := policy.Flow{Source: src.addr, Destination: dst.addr}
	c := t.matrix.minimalCluster(src, dst, f)
	for _, class := range t.portClasses(src, dst) {
		port := t.ports[class.TrailingZeroBits()]
		f.Protocol, f.Port = port.Protocol, port.Number
		v := policy.Decide(c, f)
		decision := v.Ingress
		if d == policy.Egress {
			decision = v.Egress
		}
		if decision.Allowed {
			allowed.Or(allowed, class)
		}
	}
	if len(t.byDecisions) >= t.matrix.maxCacheEntries {
		clear(t.byDecisions)
	}
	t.byDecisions[string(key)] = allowed
	return allowed
}

// appendDecisionKey appends all that the decisions in direction d depend on: the subject's class, which of its rules
// match the peer, and the numbers of those rules' named ports.
func (t *PortTable) appendDecisionKey(key []byte, d policy.Direction, src, dst *addrInfo) []byte {
	subject, peer := dst, src
	if d == policy.Egress {
		subject, peer = src, dst
	}
	key = binary.AppendUvarint(append(key, byte(d)), uint64(subject.classID))
	for _, i := range subject.policyIndexes {
		p := &t.matrix.cluster.Policies[i]
		if p.RulesFor(d) == nil || !t.peerFilter.mayMatch(i, peer) {
			continue
		}
		for n, rule := range *p.RulesFor(d) {
			if !rule.AllPeers && !slices.ContainsFunc(rule.Peers, func(q policy.Peer) bool { return peer.matchesPeer(q, subject.pod.Namespace) }) {
				continue
			}
			key = binary.AppendUvarint(binary.AppendUvarint(append(key, '+'), uint64(i)), uint64(n))
			for _, port := range rule.Ports {
				if port.Name == "" {
					continue
				}
				for _, number := range identity.PortNumbers(dst.pod.Ports, port.Protocol, port.Name) {
					key = binary.BigEndian.AppendUint16(append(key, byte(port.Protocol)), number)
				}
			}
		}
	}
	return key
}

// portClasses partitions the ports into sets that the policies of the given endpoints do not distinguish.
func (t *PortTable) portClasses(endpoints ...*addrInfo) (classes []*big.Int) {
	ranges := map[policy.Port]bool{}
	for _, p := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		ranges[policy.Port{Protocol: p, Last: math.MaxUint16}] = true // a named port of an unknown pod may be any of these
	}
	addSingle := func(p identity.Protocol, n uint16) { ranges[policy.Port{Protocol: p, First: n, Last: n}] = true }
	addSingle(identity.TCP, policy.APIServicePort)
	addSingle(identity.TCP, policy.DNSPort)
	addSingle(identity.UDP, policy.DNSPort)
	for _, endpoint := range t.matrix.cluster.APIServer {
		addSingle(identity.TCP, endpoint.Port())
	}
	for _, end := range endpoints {
		if end.pod == nil {
			continue
		}
		for _, named := range end.pod.Ports {
			addSingle(named.Protocol, named.Number)
		}
		for _, i := range end.policyIndexes {
			for _, rule := range t.matrix.cluster.Policies[i].AllRules() {
				for _, port := range rule.Ports {
					ranges[port] = true
				}
			}
		}
	}
	if len(t.ports) > 0 {
		classes = append(classes, t.all)
	}
	var inside big.Int
	for r := range ranges {
		ports := t.portsIn(r)
		for i, class := range classes {
			if inside.And(class, ports); inside.Sign() != 0 && inside.Cmp(class) != 0 {
				classes[i] = new(big.Int).AndNot(class, ports)
				classes = append(classes, new(big.Int).Set(&inside))
			}
		}
	}
	return classes
}

// portsIn returns the ports that lie in the numeric range of r.
func (t *PortTable) portsIn(r policy.Port) *big.Int {
	if known := t.byRange[r]; known != nil {
		return known
	}
	set := new(big.Int)
	for i, p := range t.ports {
		if p.Protocol == r.Protocol && r.First <= p.Number && p.Number <= r.Last {
			set.SetBit(set, i, 1)
		}
	}
	t.byRange[r] = set
	return set
}
