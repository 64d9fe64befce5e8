package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// endpointGroup is a set of endpoints that no policy of either version distinguishes.
type kind struct {
	id    int32
	ends  Group
	looks [versions][2]int32
	// nodeIDs holds, for each IP family, the set of the members' node indexes before and after the change.
	homes [2]map[[versions]int32]bool
}

func (d *differ) makeKinds() {
	known := map[string]*kind{}
	for _, e := range d.ends {
		var unhoused [versions][2]bool
		for v := range versions {
			for f := range 2 {
				unhoused[v][f] = e.homes[v][f] == none
			}
		}
		key := fmt.Sprint(e.Sort, e.added, e.looks, unhoused)
		k := known[key]
		if k == nil {
			k = &kind{id: int32(len(d.kinds)), looks: e.looks, homes: [2]map[[versions]int32]bool{{}, {}}}
			known[key] = k
			d.kinds = append(d.kinds, k)
		}
		k.ends = append(k.ends, e)
		e.kind = k.id
		for f := range 2 {
			k.homes[f][[versions]int32{e.homes[0][f], e.homes[1][f]}] = true
		}
	}
}

func (k *kind) sort() Sort { return k.ends[0].Sort }

func (k *kind) isLinkLocal() bool {
	return k.sort() == Network && roleOf(k.ends[0].network.Addr()) == 1
}

// hasFamily reports whether the group has IPs of family f in both versions.
func (k *kind) has(f int) bool { return k.looks[0][f] != none && k.looks[1][f] != none }

// diffGroups records the verdict changes for traffic from group a to group b. A domain name is never a source. A group
// with a single pod is evaluated as if it had two, so that pods that are treated alike can share a line.
func (d *differ) between(a, b *kind) {
	if a.sort() != Pod && b.sort() != Pod || a.sort() == Domain {
		return
	}
	if a.ends[0].added && b.isLinkLocal() || b.ends[0].added && a.isLinkLocal() {
		return // link-local IPs belong to the pod's own node, which would be listed for every new workload
	}
	if a.sort() != Node && b.sort() != Node {
		d.note(a, b, Apart, [2][]*item{d.changes(a, b, 0, Apart), d.changes(a, b, 1, Apart)})
		return
	}
	for f := range 2 {
		if !a.has(f) || !b.has(f) {
			continue
		}
		for _, place := range places(a, b, f) {
			var found [2][]*item
			found[f] = d.changes(a, b, f, place)
			d.note(a, b, place, found)
		}
	}
}

// possiblePlaces returns the relative locations that occur between a group of pods and a group of node IPs.
func places(a, b *kind, f int) []Place {
	pods, nodes := a, b
	if a.sort() == Node {
		pods, nodes = b, a
	}
	var found [Itself]bool
	for home := range pods.homes[f] {
		near := 0
		for v, place := range [versions]Place{FormerNode, LaterNode} {
			if home[v] == none || !nodes.homes[f][[versions]int32{home[v], home[v]}] {
				continue
			}
			if home[0] == home[1] {
				near, place = 1, OwnNode
			} else {
				near++
			}
			found[place] = true
		}
		found[Apart] = found[Apart] || near < len(nodes.homes[f])
	}
	var out []Place
	for place, is := range found {
		if is {
			out = append(out, Place(place))
		}
	}
	return out
}

// changesInFamily returns the verdict changes from group a to group b in IP family f, or nil if either lacks that
// family.
func (d *differ) changes(a, b *kind, f int, place Place) []*item {
	if !a.has(f) || !b.has(f) {
		return nil
	}
	var of [4]int32
	for v, w := range d.worlds {
		from, to := a.looks[v][f], b.looks[v][f]
		profile := func(k *kind, direction policy.Direction, subject, other int32) int32 {
			switch {
			case k.sort() != Pod:
				return open
			case v == 0 && (a.ends[0].added || b.ends[0].added):
				return absent
			}
			return w.row(subject, direction, k.relation(v, f, place))[other]
		}
		of[2*v+int(policy.Egress)], of[2*v+int(policy.Ingress)] = profile(a, policy.Egress, from, to), profile(b, policy.Ingress, to, from)
	}
	return d.compare(of)
}

func (k *kind) relation(v, f int, place Place) relation {
	switch {
	case place == OwnNode || place == FormerNode && v == 0 || place == LaterNode && v == 1:
		return its
	case k.ends[0].homes[v][f] == none:
		return homeless
	}
	return another
}

// diffHairpin records the verdict changes for pods of group k that connect to themselves through a Service.
func (d *differ) itself(k *kind) {
	if k.sort() != Pod || k.ends[0].added {
		return
	}
	var found [2][]*item
	for f := range 2 {
		if !k.has(f) {
			continue
		}
		var of [4]int32
		for v, w := range d.worlds {
			for direction := range 2 {
				of[2*v+direction] = w.hairpin(w.looks[k.looks[v][f]], policy.Direction(direction))
			}
		}
		found[f] = d.compare(of)
	}
	d.note(k, k, Itself, found)
}

// hairpinProfile returns the ID of the port profile, in direction d, of a pod that connects to itself through a
// Service.
func (w *world) hairpin(l *look, d policy.Direction) int32 {
	s := w.sets[d][l.sets[d]]
	pod := *l.pod
	pod.Addresses = []netip.Addr{l.address}
	c := policy.Cluster{Pods: []identity.Pod{pod}, Namespaces: []identity.Namespace{w.spaces[pod.Namespace]}, Policies: s.policies}
	return w.profile(s, &pod, func(protocol identity.Protocol, port uint16) policy.Decision {
		v := policy.Decide(c, policy.Flow{Source: l.address, Destination: l.address, Protocol: protocol, Port: port, Hairpin: true})
		if d == policy.Egress {
			return v.Egress
		}
		return v.Ingress
	})
}

// lineKey identifies an output line by everything except its peers.
type lineKey struct {
	item    *item
	subject int32
	place   Place
	family  int // IP family index, or noIndex for both families
}

// recordChanges stores the changes from group a to group b. found is indexed by IP family, and equal families are
// merged.
func (d *differ) note(a, b *kind, place Place, found [2][]*item) {
	add := func(all []*item, family int) {
		for _, i := range all {
			subject, other := b, a
			if i.direction == policy.Egress {
				subject, other = a, b
			}
			key := lineKey{i, subject.id, place, family}
			d.lines[key] = append(d.lines[key], other.id)
		}
	}
	both := a.has(0) && b.has(0) && a.has(1) && b.has(1)
	if !both || slices.Equal(found[0], found[1]) {
		add(found[0], none)
		if !both {
			add(found[1], none)
		}
		return
	}
	add(found[0], 0)
	add(found[1], 1)
}

// buildLines returns the sorted output lines. Subjects with the same change and the same peers share a line.
func (d *differ) result() []Line {
	type shared struct {
		item   *item
		place  Place
		family int
		others string
	}
	subjects := map[shared][]int32{}
	for key, others := range d.lines {
		s := shared{key.item, key.place, key.family, ""}
		if key.place != Itself {
			s.others = ids(others)
		}
		subjects[s] = append(subjects[s], key.subject)
	}
	out := make([]Line, 0, len(subjects))
	for s, some := range subjects {
		slices.Sort(some)
		others := d.lines[lineKey{s.item, some[0], s.place, s.family}]
		if s.place == Itself {
			others = nil
		} else if len(some) == 1 && slices.Equal(some, others) && len(d.kinds[some[0]].ends) == 1 {
			continue // the group's only pod cannot be its own peer
		}
		l := Line{
			subjects: some, others: others, Others: d.groups(others),
			Direction: s.item.direction, Subjects: d.groups(some), Place: s.place, Family: familyName(s.family),
			Ports: s.item.ports, Allowed: s.item.allowed, Turns: s.item.turns,
		}
		out = append(out, l)
	}
	slices.SortFunc(out, Line.compare)
	return out
}

func familyName(f int) string {
	if f == none {
		return ""
	}
	return [2]string{"IPv4", "IPv6"}[f]
}

func ids(all []int32) string {
	var b strings.Builder
	for _, id := range all {
		b.Write([]byte{byte(id >> 24), byte(id >> 16), byte(id >> 8), byte(id)})
	}
	return b.String()
}

func (d *differ) groups(kinds []int32) []Group {
	out := make([]Group, len(kinds))
	for i, id := range kinds {
		out[i] = d.kinds[id].ends
	}
	return out
}
