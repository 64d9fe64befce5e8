package diff

import (
	"maps"
	"slices"
	"strings"
)

// SelectorLine is a change in the ingress or egress decision for all pods that match a selector, including pods that do
// not exist yet. It covers only one direction: a connection that becomes allowed at ingress may still be denied at
// egress, and vice versa.
type SelectorLine struct {
	DecisionChange
	Subject   string
	Peers     []string
	Ports     []PortRange
	PortNames []string // if set, the line covers only those Ports that have these names on the destination pod
	// Partial is true if the change affects only some of the connections that the line describes, because other rules
	// decide the rest.
	Partial bool
	// StillAllowed lists, for a line that denies, the rules that keep some of its connections allowed. For the
	// subjects' first NetworkPolicy, it lists all that stays allowed. The entries' Old is not set. The list is empty if
	// the selectors are too complex.
	StillAllowed []SelectorLine

	regions                   lineRegions
	subjectFilter, peerFilter podFilter
	externalPeers             []*Endpoint // the CIDR or domain name endpoints among the peers
	allNamespaces             bool        // the peers include the pods of any namespace, which a CIDR in a Line does not
	onlyAPIServer             bool        // the API server is the only peer
	byPortName                bool        // the line depends on named ports, whose numbers differ between pods
}

const exceptPods = " (except pods)"

// podFilter selects the pods of one namespace that have the given label values. A selector that is too complex for this
// form is represented by an empty namespace, which matches no pod.
type podFilter struct {
	namespace     string
	labels        map[string]string
	isOneWorkload bool // the filter describes a workload of the input instead of a selector
}

// regionDescriber describes a region (a set of connections) as human-readable selectors, based on the values that each
// variable takes in the region.
type regionDescriber struct {
	*connectionSpace
	valuesByVar map[diagramVar]spanSet
	// the connections that match the description built so far; compared with the region to set Partial
	covered region
}

func (s *connectionSpace) describe(r region, t DecisionChange) SelectorLine {
	// Leave out connections to the pod itself and to its own node, unless they are the only connections that change.
	if ordinary := s.and(r, s.where(varPeerType, span{0, peerSamePod})); s.isPossible(ordinary) {
		r = ordinary
	}
	parts := map[region]map[diagramVar]spanSet{}
	d := regionDescriber{s, s.valueBounds(r, parts), s.allConnections()}
	l := SelectorLine{DecisionChange: t}
	for part := range parts {
		l.byPortName = l.byPortName || s.nodes[part].variable.group() == varPortNames
	}
	if possible := s.withDeclaredLabels(parts); possible != fullRegion {
		r = s.and(r, possible)
		d.valuesByVar = s.valueBounds(r, map[region]map[diagramVar]spanSet{})
		d.covered = s.and(d.covered, possible)
	}
	l.Subject, l.subjectFilter = d.describePods(varSubjectNamespace, varSubjectLabels)
	subjects := d.covered
	d.addPeers(&l)
	for _, ports := range d.includeVar(varPortNumber) {
		for from := ports.first; from < ports.end; from = (from>>16 + 1) << 16 {
			l.Ports = appendPortRange(l.Ports, portInterval{from: from, to: min(ports.end, (from>>16+1)<<16)})
		}
	}
	for _, v := range d.constrainedVars(varPortNames) {
		if !d.valuesByVar[v].contains(labelUnset) {
			d.includeVar(v)
			l.PortNames = append(l.PortNames, d.labelKeys.texts[v-varPortNames])
		}
	}
	if d.fixedPod(varPeerLabels, 1) != nil {
		d.includeVar(varPeerNetwork) // the peer's name implies its IP
	}
	l.Partial = s.and(d.covered, s.possibleLabels) != s.and(r, s.possibleLabels)
	l.regions = lineRegions{subjects: subjects, described: d.covered, fixed: s.fixed}
	return l
}

// withDeclaredLabels returns the connections in which each namespace of the input has its unchanged values of the
// labels that parts test. A region identifies such a namespace by its name alone, so it would seem to allow any value.
func (s *connectionSpace) withDeclaredLabels(parts map[region]map[diagramVar]spanSet) region {
	tested := map[diagramVar]bool{}
	for part := range parts {
		v := s.nodes[part].variable
		if v.group() == varSubjectNamespace || v.group() == varPeerNamespace {
			tested[v] = true
		}
	}
	possible := fullRegion
	for _, v := range slices.Sorted(maps.Keys(tested)) {
		key := s.labelKeys.texts[v-v.group()]
		for _, name := range slices.Sorted(maps.Keys(s.declaredLabels[key])) {
			before, after := s.declaredLabels[key][name][0], s.declaredLabels[key][name][1]
			if before.Has(key) && after.Has(key) && before[key] == after[key] {
				possible = s.minus(possible, s.minus(s.whereValueIn(v.group(), name), s.whereValueIn(v, after[key])))
			}
		}
	}
	return possible
}

// includeVar returns the values that v takes in the region. It also narrows d.covered to those values, because the
// caller adds them to the description.
func (d *regionDescriber) includeVar(v diagramVar) spanSet {
	d.covered = d.and(d.covered, d.where(v, d.valuesByVar[v]...))
	return d.valuesByVar[v]
}

// constrainedVars returns the variables of a group that do not take every value, sorted by label key or port name.
func (d *regionDescriber) constrainedVars(group diagramVar) (out []diagramVar) {
	for v := range d.valuesByVar {
		if v.group() == group {
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b diagramVar) int {
		return strings.Compare(d.labelKeys.texts[a-group], d.labelKeys.texts[b-group])
	})
	return out
}

func (d *regionDescriber) addPeers(l *SelectorLine) {
	types := d.includeVar(varPeerType)
	switch domains := d.valuesByVar[varPeerDomain]; {
	case slices.Equal(d.valuesByVar[varPeerIsAPIServer], spanSet{singleValueSpan(1)}):
		d.includeVar(varPeerIsAPIServer)
		l.Peers, l.onlyAPIServer = []string{apiServerName}, true
	case domains != nil && !domains.contains(endOfValues-1):
		l.externalPeers = endpointsInSpans(d.domains, d.includeVar(varPeerDomain))
		for _, e := range l.externalPeers {
			l.Peers = append(l.Peers, e.Name)
		}
	case types.contains(peerExternal):
		l.externalPeers = endpointsInSpans(d.networks, d.includeVar(varPeerNetwork))
		hasWholeFamily := slices.ContainsFunc(l.externalPeers, func(e *Endpoint) bool { return e.prefix.Bits() == 0 })
		l.allNamespaces = hasWholeFamily && types.contains(peerOtherPod)
		if len(l.externalPeers) == len(d.networks) {
			l.Peers, l.externalPeers = []string{"anywhere"}, d.networks[:1]
		} else {
			l.Peers = formatCIDRs(l.externalPeers)
		}
		if !types.contains(peerOtherPod) {
			l.Peers[len(l.Peers)-1] += exceptPods
		}
	default:
		if types.contains(peerOtherPod) {
			l.Peers = make([]string, 1)
			l.Peers[0], l.peerFilter = d.describePeerPods()
		}
		if types.contains(peerOtherNode) || types.contains(peerUnverifiedNode) {
			l.Peers = append(l.Peers, describeSelection("nodes", d.formatRequirements(d.constrainedVars(varPeerNodeLabels))))
		}
		if types.contains(peerSamePod) {
			l.Peers = append(l.Peers, "the same pod through a Service")
		}
		if types.contains(peerLocalNode) || types.contains(peerLinkLocal) {
			l.Peers = append(l.Peers, "the pod's own node")
		}
	}
}

func endpointsInSpans(endpoints []*Endpoint, chosen spanSet) (out []*Endpoint) {
	for _, s := range chosen {
		out = append(out, endpoints[s.first:s.end]...)
	}
	return out
}

// describePods returns a description of the pods that the given namespace and pod variable groups select, and a filter
// for the same pods.
func (d *regionDescriber) describePods(namespace, pod diagramVar) (string, podFilter) {
	filter := podFilter{labels: map[string]string{}}
	in := describeSelection("namespaces", d.formatRequirements(d.constrainedVars(namespace)))
	if name, ok := d.onlyValue(namespace); ok && len(d.constrainedVars(namespace)) == 1 {
		in, filter.namespace = "namespace "+name, name
	}
	for _, v := range d.constrainedVars(pod) {
		if value, ok := d.onlyValue(v); ok {
			filter.labels[d.labelKeys.texts[v-pod]] = value
		} else {
			filter.namespace = ""
		}
	}
	return describeSelection("pods", d.formatRequirements(d.constrainedVars(pod))) + " in " + in, filter
}

// onlyValue returns the value of label variable v if it has exactly one value in the region.
func (d *regionDescriber) onlyValue(v diagramVar) (string, bool) {
	if all := d.valuesByVar[v]; len(all) == 1 && all[0] == singleValueSpan(all[0].first) && !all.contains(labelUnset) {
		return d.labelValues.texts[all[0].first], true
	}
	return "", false
}

func describeSelection(objects string, requirements []string) string {
	if len(requirements) == 0 {
		return "all " + objects
	}
	return objects + " {" + strings.Join(requirements, ",") + "}"
}

// formatRequirements formats the constraints on the given label variables in kubectl's selector syntax.
func (d *regionDescriber) formatRequirements(variables []diagramVar) (out []string) {
	for _, v := range variables {
		key, all := d.labelKeys.texts[v-v.group()], d.includeVar(v)
		negated := all.contains(endOfValues - 1)
		values := all
		if negated {
			values = all.complement()
		}
		var listed []string
		for _, s := range values {
			listed = append(listed, d.labelValues.texts[max(s.first, labelUnset+1):s.end]...)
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
		case negated == all.contains(labelUnset):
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
