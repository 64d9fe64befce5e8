package diff

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// endpointGroup is a set of endpoints that no policy of either version distinguishes.
type endpointGroup struct {
	id      int32
	members []*Endpoint
	// endpointType and isNewPod are those of every member.
	endpointType EndpointType
	isNewPod     bool
	classIDs     [numVersions][2]int32
	// nodeIDs records which nodes the members are on. For each IP family, it is a set of pairs: the node index before
	// the change and the node index after it.
	nodeIDs [2]map[[numVersions]int32]bool
	// isUnchanged holds the result of differ.isUnchanged for each direction.
	isUnchanged [2]bool
	// peersByLine holds the sorted IDs of the peer groups in each line that has this group as a subject.
	peersByLine map[lineKey]*[]int32
}

func (d *differ) groupEndpoints() {
	known := map[string]*endpointGroup{}
	for _, e := range d.endpoints {
		var nodeUnknown [numVersions][2]bool
		for v := range numVersions {
			for f := range 2 {
				nodeUnknown[v][f] = e.nodeIDs[v][f] == noIndex
			}
		}
		key := fmt.Sprint(e.Type, e.isNewPod, e.isBackend, e.classIDs, nodeUnknown)
		k := known[key]
		if k == nil {
			k = &endpointGroup{
				id: int32(len(d.endpointGroups)), endpointType: e.Type, isNewPod: e.isNewPod, classIDs: e.classIDs,
				nodeIDs: [2]map[[numVersions]int32]bool{{}, {}}, peersByLine: map[lineKey]*[]int32{},
			}
			k.isUnchanged = [2]bool{d.isUnchanged(e, policy.Ingress), d.isUnchanged(e, policy.Egress)}
			known[key] = k
			d.endpointGroups = append(d.endpointGroups, k)
		}
		k.members = append(k.members, e)
		e.groupID = k.id
		for f := range 2 {
			k.nodeIDs[f][[numVersions]int32{e.nodeIDs[0][f], e.nodeIDs[1][f]}] = true
		}
	}
}

// isUnchanged reports whether evaluatePair gets the same input for e in both versions: as a peer, and as a subject in
// one direction. It is false for a node, because a pod's relation to the node may change.
func (d *differ) isUnchanged(e *Endpoint, direction policy.Direction) bool {
	if e.isNewPod || e.Type == Node {
		return false
	}
	var inputs [numVersions][]any
	for v, sn := range d.snapshots {
		for _, id := range e.classIDs[v] {
			if id == noIndex {
				continue
			}
			class := sn.classes[id]
			inputs[v] = append(inputs[v], class.address, class.domain, class.pod, sn.cluster.APIServer)
			if class.pod != nil {
				inputs[v] = append(inputs[v], sn.namespaces[class.pod.Namespace], sn.policySets[direction][class.policySetIDs[direction]].policies)
			}
		}
	}
	return reflect.DeepEqual(inputs[0], inputs[1])
}

func (g *endpointGroup) isLinkLocal() bool {
	return g.endpointType == Network && linkLocalFlag(g.members[0].prefix.Addr()) == 1
}

// hasFamily reports whether the group has IPs of family f in both versions.
func (g *endpointGroup) hasFamily(f int) bool {
	return g.classIDs[0][f] != noIndex && g.classIDs[1][f] != noIndex
}

// diffAllGroups records the verdict changes of all traffic from and to pods. The groups of pods come first in
// d.endpointGroups. A pod is the outer loop in both directions, so that its profile rows stay in the processor's cache.
func (d *differ) diffAllGroups() {
	pods := slices.DeleteFunc(slices.Clone(d.endpointGroups), func(g *endpointGroup) bool { return g.endpointType != Pod })
	for _, client := range pods {
		for _, server := range d.endpointGroups {
			d.diffGroups(client, server)
		}
		d.diffHairpin(client)
	}
	for _, server := range pods {
		for _, client := range d.endpointGroups[len(pods):] {
			d.diffGroups(client, server)
		}
	}
}

// diffGroups records the verdict changes for traffic from group a to group b, of which at least one has pods. A domain
// name is never a source. Traffic within a group is evaluated even if the group has only one pod, so that all pods
// that the policies treat alike can share one output line.
func (d *differ) diffGroups(a, b *endpointGroup) {
	if a.isUnchanged[policy.Egress] && b.isUnchanged[policy.Ingress] {
		return
	}
	if a.endpointType == Domain {
		return
	}
	if b.isNewPod && a.isLinkLocal() {
		// link-local IPs count as the pod's own node; skip them, or the diff would list that traffic for every new
		// workload
		return
	}
	if a.endpointType != Node && b.endpointType != Node {
		d.recordChanges(a, b, Unrelated, [2][]*verdictChange{d.changesInFamily(a, b, 0, Unrelated), d.changesInFamily(a, b, 1, Unrelated)})
		return
	}
	for f := range 2 {
		if !a.hasFamily(f) || !b.hasFamily(f) {
			continue
		}
		for _, relation := range possibleRelations(a, b, f) {
			var found [2][]*verdictChange
			found[f] = d.changesInFamily(a, b, f, relation)
			d.recordChanges(a, b, relation, found)
		}
	}
}

// possibleRelations returns the pod-to-node relations (own node, other node, and so on) that occur between a and b in
// IP family f. One of the two groups contains pods, and the other contains node IPs.
func possibleRelations(a, b *endpointGroup, f int) []PeerRelation {
	pods, nodes := a, b
	if a.endpointType == Node {
		pods, nodes = b, a
	}
	var found [SamePod]bool
	for nodeIDs := range pods.nodeIDs[f] {
		ownNodes := 0
		for v, relation := range [numVersions]PeerRelation{OwnNodeBefore, OwnNodeAfter} {
			if nodeIDs[v] == noIndex || !nodes.nodeIDs[f][[numVersions]int32{nodeIDs[v], nodeIDs[v]}] {
				continue
			}
			if nodeIDs[0] == nodeIDs[1] {
				ownNodes, relation = 1, OwnNode
			} else {
				ownNodes++
			}
			found[relation] = true
		}
		found[Unrelated] = found[Unrelated] || ownNodes < len(nodes.nodeIDs[f])
	}
	var out []PeerRelation
	for i, isPossible := range found {
		if isPossible {
			out = append(out, PeerRelation(i))
		}
	}
	return out
}

// changesInFamily returns the verdict changes from group a to group b in IP family f, or nil if either lacks that
// family.
func (d *differ) changesInFamily(a, b *endpointGroup, f int, relation PeerRelation) []*verdictChange {
	if !a.hasFamily(f) || !b.hasFamily(f) {
		return nil
	}
	var profileIDs [4]int32
	for v, sn := range d.snapshots {
		from, to := a.classIDs[v][f], b.classIDs[v][f]
		profile := func(k *endpointGroup, direction policy.Direction, subject, other int32) int32 {
			switch {
			case k.endpointType != Pod:
				return allowAllProfile
			case v == 0 && (a.isNewPod || b.isNewPod):
				return absentProfile
			}
			return sn.profileID(subject, other, direction, k.nodeRelation(v, f, relation))
		}
		profileIDs[2*v+int(policy.Egress)], profileIDs[2*v+int(policy.Ingress)] = profile(a, policy.Egress, from, to), profile(b, policy.Ingress, to, from)
	}
	return d.compareProfiles(profileIDs)
}

func (g *endpointGroup) nodeRelation(v, f int, relation PeerRelation) nodeRelation {
	switch {
	case relation == OwnNode || relation == OwnNodeBefore && v == 0 || relation == OwnNodeAfter && v == 1:
		return onPeerNode
	case g.members[0].nodeIDs[v][f] == noIndex:
		return onUnknownNode
	}
	return onOtherNode
}

// diffHairpin records the verdict changes for pods of group k that connect to themselves through a Service.
func (d *differ) diffHairpin(k *endpointGroup) {
	if k.endpointType != Pod || k.isNewPod || k.isUnchanged == [2]bool{true, true} {
		return
	}
	var found [2][]*verdictChange
	for f := range 2 {
		if !k.hasFamily(f) {
			continue
		}
		var profileIDs [4]int32
		for v, sn := range d.snapshots {
			for direction := range 2 {
				profileIDs[2*v+direction] = sn.hairpinProfile(sn.classes[k.classIDs[v][f]], policy.Direction(direction))
			}
		}
		found[f] = d.compareProfiles(profileIDs)
	}
	d.recordChanges(k, k, SamePod, found)
}

// hairpinProfile returns the ID of the port profile (the decisions for all ports) for a pod of class l that connects to
// itself through a Service, in direction d.
func (sn *snapshot) hairpinProfile(l *addrClass, d policy.Direction) int32 {
	s := sn.policySets[d][l.policySetIDs[d]]
	pod := *l.pod
	pod.Addresses = []netip.Addr{l.address}
	c := policy.Cluster{Pods: []identity.Pod{pod}, Namespaces: []identity.Namespace{sn.namespaces[pod.Namespace]}, Policies: s.policies}
	return sn.buildProfile(s, &pod, func(protocol identity.Protocol, port uint16) policy.Decision {
		v := policy.Decide(c, policy.Flow{Source: l.address, Destination: l.address, Protocol: protocol, Port: port, Hairpin: true})
		if d == policy.Egress {
			return v.Egress
		}
		return v.Ingress
	})
}
