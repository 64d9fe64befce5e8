package diff

import (
	"slices"
	"strings"
)

// SelectorLine is a change in the decision of one direction for all pods that match a selector, including pods that do
// not exist yet. A connection that it allows may still be denied in the other direction.
type SelectorLine struct {
	Turn
	Subject   string
	Peers     []string
	Ports     []Range
	PortNames []string // if set, the line covers only those Ports that have these names on the destination pod
	// Partial is true if other rules decide some of the connections that the line describes.
	Partial bool

	subject, peer podFilter
	external      []*End // the CIDR or domain name endpoints among the peers
	byPortName    bool   // the line depends on named ports, whose numbers differ between pods
}

// podFilter selects pods of one namespace by label values. A selection that it cannot express has an empty namespace,
// and matches no pod.
type podFilter struct {
	namespace string
	labels    map[string]string
}

func (f podFilter) matches(e *End) bool {
	for key, value := range f.labels {
		if has, ok := e.Labels[key]; !ok || has != value {
			return false
		}
	}
	return e.Sort == Pod && strings.HasPrefix(e.Name, f.namespace+"/")
}

// duplicates reports whether l, a line about existing pods, already shows the change s.
func (s SelectorLine) repeats(l Line) bool {
	same := func(a, b Cause) bool {
		return a == b || b.IsolatedBy != "" && slices.Contains(strings.Split(a.IsolatedBy, ", "), b.IsolatedBy)
	}
	has := func(groups []Group, matches func(*End) bool) bool {
		return slices.ContainsFunc(groups, func(g Group) bool { return slices.ContainsFunc(g, matches) })
	}
	if t := l.Turns[0]; t.Direction != s.Direction || !same(t.Old, s.Old) || !same(t.New, s.New) || !has(l.Subjects, s.subject.matches) {
		return false
	}
	if !s.byPortName && !slices.Equal(l.Ports, s.Ports) {
		return false
	}
	if s.external == nil {
		return has(l.Others, s.peer.matches)
	}
	return !slices.ContainsFunc(s.external, func(x *End) bool {
		return !x.quiet && !has(l.Others, func(e *End) bool { return e.Name == x.Name })
	})
}

// regionDescriber converts the bounds of a region to human-readable selectors.
type description struct {
	*space
	limits map[variable]values
	shown  region // the connections that the text generated so far covers
}

func (s *space) describe(r region, t Turn) SelectorLine {
	// Mention the pod itself and its own node only if no other peer changes for the same reason.
	if ordinary := s.and(r, s.where(peerType, span{0, samePod})); ordinary != nowhere {
		r = ordinary
	}
	parts := map[region]map[variable]values{}
	d := description{s, s.bounds(r, parts), s.possible()}
	l := SelectorLine{Turn: t}
	for part := range parts {
		l.byPortName = l.byPortName || s.branches[part].variable.group() == portNames
	}
	l.Subject, l.subject = d.podText(subjectNamespace, subjectLabels)
	d.addPeers(&l)
	for _, ports := range d.show(portNumber) {
		for from := ports.first; from < ports.end; from = (from>>16 + 1) << 16 {
			l.Ports = addRange(l.Ports, stretch{from: from, to: min(ports.end, (from>>16+1)<<16)})
		}
	}
	for _, v := range d.limited(portNames) {
		if !d.limits[v].has(unset) {
			d.show(v)
			l.PortNames = append(l.PortNames, d.keys.texts[v-portNames])
		}
	}
	l.Partial = d.shown != r
	return l
}

// mention returns the values that v takes in the region, and records that the description includes them.
func (d *description) show(v variable) values {
	d.shown = d.and(d.shown, d.where(v, d.limits[v]...))
	return d.limits[v]
}

// constrainedVars returns the variables of a group that do not take every value, sorted by label key or port name.
func (d *description) limited(group variable) (out []variable) {
	for v := range d.limits {
		if v.group() == group {
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b variable) int { return strings.Compare(d.keys.texts[a-group], d.keys.texts[b-group]) })
	return out
}

func (d *description) addPeers(l *SelectorLine) {
	types := d.show(peerType)
	switch domains := d.limits[peerDomain]; {
	case domains != nil && !domains.has(endOfValues-1):
		l.external = pick(d.domains, d.show(peerDomain))
		for _, e := range l.external {
			l.Peers = append(l.Peers, e.Name)
		}
	case types.has(external):
		l.external = pick(d.networks, d.show(peerNetwork))
		if l.Peers = blockNames(l.external); len(l.external) == len(d.networks) {
			l.Peers, l.external = []string{"anywhere"}, l.external[:1]
		}
		if !types.has(otherPod) {
			l.Peers[len(l.Peers)-1] += " (except pods)"
		}
	default:
		if types.has(otherPod) {
			l.Peers = make([]string, 1)
			l.Peers[0], l.peer = d.podText(peerNamespace, peerLabels)
		}
		if types.has(otherNode) || types.has(statedNode) {
			l.Peers = append(l.Peers, withSelector("nodes", d.requirements(d.limited(nodeLabels))))
		}
		if types.has(samePod) {
			l.Peers = append(l.Peers, "the same pod through a Service")
		}
		if types.has(localNode) || types.has(linkLocal) {
			l.Peers = append(l.Peers, "the pod's own node")
		}
	}
}

func pick(ends []*End, chosen values) (out []*End) {
	for _, s := range chosen {
		out = append(out, ends[s.first:s.end]...)
	}
	return out
}

func (d *description) podText(namespace, pod variable) (string, podFilter) {
	filter := podFilter{labels: map[string]string{}}
	in := withSelector("namespaces", d.requirements(d.limited(namespace)))
	if name, ok := d.onlyValue(namespace); ok && len(d.limited(namespace)) == 1 {
		in, filter.namespace = "namespace "+name, name
	}
	for _, v := range d.limited(pod) {
		if value, ok := d.onlyValue(v); ok {
			filter.labels[d.keys.texts[v-pod]] = value
		} else {
			filter.namespace = ""
		}
	}
	return withSelector("pods", d.requirements(d.limited(pod))) + " in " + in, filter
}

func (d *description) onlyValue(v variable) (string, bool) {
	if all := d.limits[v]; len(all) == 1 && all[0] == single(all[0].first) && !all.has(unset) {
		return d.words.texts[all[0].first], true
	}
	return "", false
}

func withSelector(objects string, requirements []string) string {
	if len(requirements) == 0 {
		return "all " + objects
	}
	return objects + " {" + strings.Join(requirements, ",") + "}"
}

// requirements formats the constraints on label variables in kubectl's selector syntax.
func (d *description) requirements(variables []variable) (out []string) {
	for _, v := range variables {
		key, all := d.keys.texts[v-v.group()], d.show(v)
		negated := all.has(endOfValues - 1)
		var listed []string
		for i, text := range d.words.texts {
			if i != unset && all.has(uint32(i)) != negated {
				listed = append(listed, text)
			}
		}
		slices.Sort(listed)
		one, several := "=", " in ("
		if negated {
			one, several = "!=", " notin ("
		}
		text := key + several + strings.Join(listed, ",") + ")"
		if len(listed) == 1 {
			text = key + one + listed[0]
		}
		switch {
		case negated == all.has(unset):
		case negated && len(listed) == 0:
			text = key
		case negated:
			text = key + "," + text
		case len(listed) == 0:
			text = "!" + key
		default:
			text = "(!" + key + " or " + text + ")"
		}
		out = append(out, text)
	}
	return out
}
