package repository

import (
	"crypto/sha256"
	"path/filepath"
	"slices"
	"strings"
)

// maxFullGroups is the number of groups that get every part that fits. A later group repeats only the parts in its
// seed's namespaces, so that many alternatives do not multiply the work for the rest of the repository.
const maxFullGroups = 16

// part is a set of objects that are installed together: a kustomization, a chart, or the plain files of a directory.
type part struct {
	path    string
	objects []object
	gaps    []gap
	// hasAssumedNamespace is set for a chart whose namespace the repository does not state.
	hasAssumedNamespace bool
	// pathNames has the names in the path, and the words of those names. groupParts sets it.
	pathNames [2][]string
}

// group is a set of parts that can be in one cluster.
type group struct {
	name    string
	members []*part
	// uncertain has the other parts that may be in that cluster too.
	uncertain []*part
	// omittedParts has those of them that nothing rules out, and that only a tie or maxFullGroups keeps out.
	omittedParts []*part
}

// conflictKind says why two parts cannot be in one group.
type conflictKind int

const (
	compatible           conflictKind = iota
	differentDefinitions              // they cannot be checked together, but a cluster may have both
	sameWorkloads                     // like differentDefinitions, and they install some of the same things
	sameManifests                     // they are built from the same manifests, such as two overlays, so a cluster has only one
)

// conflicts holds, for each part, the parts that it is not compatible with, and the reason.
type conflicts map[*part]map[*part]conflictKind

func (r conflicts) add(p, q *part, kind conflictKind) {
	for from, to := range map[*part]*part{p: q, q: p} {
		if r[from] == nil {
			r[from] = map[*part]conflictKind{}
		}
		r[from][to] = max(r[from][to], kind)
	}
}

// hasConflict reports whether any part that conflicts with p matches.
func (r conflicts) hasConflict(p *part, matches func(other *part) bool) bool {
	for other := range r[p] {
		if matches(other) {
			return true
		}
	}
	return false
}

// groupParts returns groups that together contain all parts.
func groupParts(parts []*part) (groups []group) {
	isSeparator := func(c rune) bool { return c == filepath.Separator || strings.ContainsRune("-_.", c) }
	for _, p := range parts {
		p.pathNames = [2][]string{pathElements(p.path), strings.FieldsFunc(p.path, isSeparator)}
	}
	r := findConflicts(parts)
	hasConflicts := func(p *part) bool { return r[p] != nil }
	seeds := filter(parts, hasConflicts)
	if len(seeds) == 0 && len(parts) > 0 {
		return []group{{name: parts[0].path, members: parts}}
	}
	// A large application goes first, because its path is a good name for a group.
	slices.SortStableFunc(seeds, func(p, q *part) int { return q.count(object.isWorkload) - p.count(object.isWorkload) })
	var seen [][]*part
	isCovered := map[*part]bool{}
	for _, seed := range seeds {
		candidates := filter(parts, func(p *part) bool { return r[seed][p] == compatible && !r.belongsToOtherCopy(p, seed) })
		members := r.choose(candidates, seed)
		if slices.ContainsFunc(seen, func(other []*part) bool { return slices.Equal(other, members) }) {
			continue
		}
		if seen = append(seen, members); len(groups) >= maxFullGroups {
			namespaces := append(seed.namespaces(), allNamespaces)
			members = filter(members, func(p *part) bool { return !isCovered[p] || p.hasObjectsIn(namespaces) })
		}
		isMember := map[*part]bool{}
		for _, p := range members {
			isMember[p], isCovered[p] = true, true
		}
		ownPolicies := filter(members, func(p *part) bool { return r.hasPoliciesOnlyFor(p, seed) })
		hasPolicyPart := slices.ContainsFunc(ownPolicies, func(p *part) bool { return p != seed })
		isRuledOut := func(p *part) bool {
			// A group may rely on the policies of another copy, or on those beside it, unless it has such policies
			// itself.
			isReplacedCopy := len(ownPolicies) > 0 && r[seed][p] >= sameWorkloads
			isReplacedNeighbor := hasPolicyPart && r.belongsToOtherCopy(p, seed)
			return isReplacedCopy || isReplacedNeighbor || r.hasConflict(p, func(q *part) bool { return isMember[q] && r[p][q] == sameManifests })
		}
		isOmitted := func(p *part) bool {
			return !isMember[p] && !r.hasConflict(p, func(q *part) bool { return isMember[q] })
		}
		groups = append(groups, group{
			name: seed.path, members: members, omittedParts: filter(candidates, isOmitted),
			uncertain: filter(parts, func(p *part) bool { return !isMember[p] && !isRuledOut(p) }),
		})
	}
	if rest := filter(parts, func(p *part) bool { return !isCovered[p] }); len(rest) > 0 {
		groups = append(groups, group{name: rest[0].path, members: rest, uncertain: filter(parts, func(p *part) bool { return isCovered[p] })})
	}
	return groups
}

func filter(parts []*part, matches func(*part) bool) []*part {
	return slices.DeleteFunc(slices.Clone(parts), func(p *part) bool { return !matches(p) })
}

// belongsToOtherCopy reports whether a part is another copy of the seed, or has a path with more in common with such a
// copy, as policies/prod has with apps/prod.
func (r conflicts) belongsToOtherCopy(p, seed *part) bool {
	return r.hasConflict(seed, func(q *part) bool { return r[seed][q] >= sameWorkloads && isCloser(p, q, seed) })
}

// hasPoliciesOnlyFor reports whether a part has policies, and is closer to the seed than to a copy of the seed.
func (r conflicts) hasPoliciesOnlyFor(p, seed *part) bool {
	return p.count(object.isPolicy) > 0 && r.hasConflict(seed, func(q *part) bool { return r[seed][q] >= sameWorkloads && isCloser(p, seed, q) })
}

func isCloser(p, to, than *part) bool { return p == to || sharedNames(p, to) > sharedNames(p, than) }

func (p *part) count(matches func(object) bool) int {
	return len(slices.DeleteFunc(slices.Clone(p.objects), func(o object) bool { return !matches(o) }))
}

// choose returns the candidates that are closer to the seed than the parts that they conflict with. A part with objects
// in the seed's namespaces is closest, and then the paths decide. A tie leaves out both, because a wrong choice causes
// false findings.
func (r conflicts) choose(candidates []*part, seed *part) []*part {
	closeness, namespaces := map[*part]int{}, append(seed.namespaces(), allNamespaces)
	for _, p := range candidates {
		if closeness[p] = 1 + sharedNames(seed, p); p.hasObjectsIn(namespaces) {
			closeness[p] += 1 + sharedNames(seed, seed)
		}
	}
	return filter(candidates, func(p *part) bool {
		return !r.hasConflict(p, func(other *part) bool { return closeness[other] >= closeness[p] })
	})
}

// sharedNames measures what the paths of two parts have in common. Whole names count first, and then their words, so
// that prod is closer to prod than to pre-prod. What a name says does not matter.
func sharedNames(p, q *part) (score int) {
	const nameWeight = 1000
	for i, weight := range []int{nameWeight, 1} {
		for _, name := range p.pathNames[i] {
			if slices.Contains(q.pathNames[i], name) {
				score += weight
			}
		}
	}
	return score
}

// findConflicts compares the parts by their objects.
func findConflicts(parts []*part) conflicts {
	r := conflicts{}
	for pair, common := range overlaps(parts) {
		switch p, q := pair[0], pair[1]; {
		case common.reusesAllOfOne():
			r.add(p, q, sameManifests)
		case common.repeatsSubject:
			r.add(p, q, sameWorkloads)
		case common.differs:
			r.add(p, q, differentDefinitions)
		}
	}
	for _, p := range parts {
		for _, namespace := range p.assumedNamespaces() {
			for _, q := range parts {
				if q != p && slices.ContainsFunc(q.objects, func(o object) bool { return o.key.namespace == namespace && o.isWorkload() }) {
					r.add(p, q, differentDefinitions)
				}
			}
		}
	}
	return r
}

// assumedNamespaces returns the namespaces, if they are only assumed, in which a chart has workloads, and a policy for
// all pods. Other workloads may be there only because of the assumption.
func (p *part) assumedNamespaces() (namespaces []string) {
	if !p.hasAssumedNamespace || !slices.ContainsFunc(p.objects, object.isWorkload) {
		return nil
	}
	for _, o := range p.objects {
		selector := child(child(o.Node, "spec"), "podSelector")
		if o.Kind == "NetworkPolicy" && (selector == nil || len(selector.Content) == 0) {
			namespaces = append(namespaces, o.key.namespace)
		}
	}
	return sortedSet(namespaces)
}

// subjects returns the objects that say what a part installs: its workloads or, if it has none, its policies.
func (p *part) subjects() map[objectKey]bool {
	isSubject, keys := object.isPolicy, map[objectKey]bool{}
	if slices.ContainsFunc(p.objects, object.isWorkload) {
		isSubject = object.isWorkload
	}
	for _, o := range p.objects {
		if isSubject(o) {
			keys[o.key] = true
		}
	}
	return keys
}

// overlap describes the objects that two parts both define, or take from one manifest.
type overlap struct {
	differs        bool // an object has two definitions
	repeatsSubject bool // in one namespace
	// For each of the two parts, reused has the subjects that the other takes from the same manifest.
	subjects, reused [2]map[objectKey]bool
}

// overlaps returns the overlap of each pair of parts that has one.
func overlaps(parts []*part) map[[2]*part]*overlap {
	type definition struct {
		*part
		object
	}
	all, seen, subjects := map[[2]*part]*overlap{}, map[objectKey][]definition{}, map[*part]map[objectKey]bool{}
	for _, p := range parts {
		subjects[p] = p.subjects()
		for _, o := range p.objects {
			for _, key := range o.comparisonKeys() {
				for _, earlier := range seen[key] {
					pair := [2]*part{earlier.part, p}
					if earlier.part == p {
						continue
					}
					if all[pair] == nil {
						all[pair] = &overlap{subjects: [2]map[objectKey]bool{subjects[earlier.part], subjects[p]}, reused: [2]map[objectKey]bool{{}, {}}}
					}
					all[pair].add(earlier.object, o)
				}
				seen[key] = append(seen[key], definition{p, o})
			}
		}
	}
	return all
}

// comparisonKeys returns the keys under which an object is compared with those of other parts.
func (o object) comparisonKeys() []objectKey {
	switch {
	case o.isWorkload():
		return []objectKey{o.key, {name: o.position()}}
	case o.decidesVerdicts():
		return []objectKey{o.key}
	}
	return nil
}

// decidesVerdicts reports whether two different definitions of the object must be checked separately.
func (o object) decidesVerdicts() bool {
	return o.isWorkload() || o.isPolicy() || o.key.group == "" && (o.Kind == "Service" || o.Kind == "ConfigMap")
}

func (c *overlap) add(first, second object) {
	c.differs = c.differs || first.key == second.key && first.differsFrom(second)
	hasSameSource := first.File == second.File && first.LineOffset+first.Node.Line == second.LineOffset+second.Node.Line
	areSubjects := c.subjects[0][first.key] && c.subjects[1][second.key]
	if !areSubjects || first.isPolicy() && !hasSameSource {
		return
	}
	c.repeatsSubject = c.repeatsSubject || first.key.namespace == second.key.namespace
	// With another name and other labels, the manifest may be a template for different applications.
	if hasSameSource && (first.key.name == second.key.name || first.podLabels() == second.podLabels()) {
		c.reused[0][first.key], c.reused[1][second.key] = true, true
	}
}

func (c *overlap) reusesAllOfOne() bool {
	return len(c.reused[0]) > 0 && (len(c.reused[0]) == len(c.subjects[0]) || len(c.reused[1]) == len(c.subjects[1]))
}

func (o object) podLabels() [sha256.Size]byte {
	if o.Kind == "Pod" {
		return digestOf(o.Node, "metadata.labels")
	}
	return digestOf(o.Node, "spec.template.metadata.labels", "spec.jobTemplate.spec.template.metadata.labels")
}

// namespaces returns those of the part's objects.
func (p *part) namespaces() (all []string) {
	for _, o := range p.objects {
		if o.key.namespace != "" {
			all = append(all, o.key.namespace)
		}
	}
	return sortedSet(all)
}

// hasObjectsIn reports whether the part has a policy, a workload or the Namespace for one of the namespaces.
func (p *part) hasObjectsIn(namespaces []string) bool {
	return slices.ContainsFunc(p.objects, func(o object) bool {
		return o.decidesVerdicts() && slices.Contains(namespaces, o.key.namespace) || o.Kind == "Namespace" && slices.Contains(namespaces, o.key.name)
	})
}

// joinDirectories joins the files of each directory into one part. Files that define an object in different ways remain
// parts of their own.
func joinDirectories(files []*part) (parts []*part) {
	isSeparate := map[*part]bool{}
	for pair, common := range overlaps(files) {
		if common.differs && filepath.Dir(pair[0].path) == filepath.Dir(pair[1].path) {
			isSeparate[pair[0]], isSeparate[pair[1]] = true, true
		}
	}
	joined := map[string]*part{}
	for _, file := range files {
		path := filepath.Dir(file.path)
		if isSeparate[file] {
			path = file.path
		}
		if joined[path] == nil {
			joined[path] = &part{path: path}
			parts = append(parts, joined[path])
		}
		p := joined[path]
		p.objects, p.gaps = append(p.objects, file.objects...), append(p.gaps, file.gaps...)
	}
	return parts
}

// objects returns the first definition of each object. It omits a Namespace whose definitions differ, so that its
// labels are unknown.
func (g group) objects() (all []object) {
	first, isConflicting := map[objectKey]object{}, map[objectKey]bool{}
	for _, p := range g.members {
		for _, o := range p.objects {
			if earlier, isRepeated := first[o.key]; !isRepeated {
				first[o.key], all = o, append(all, o)
			} else if o.Kind == "Namespace" && earlier.differsFrom(o) {
				isConflicting[o.key] = true
			}
		}
	}
	consistent := slices.DeleteFunc(slices.Clone(all), func(o object) bool { return isConflicting[o.key] })
	if len(consistent) == 0 {
		return all
	}
	return consistent
}

// uncertainObjects returns the policies and workloads of the uncertain parts that the group does not define, for its
// namespaces.
func (g group) uncertainObjects() (all []object) {
	isDefined, hasNamespace := map[objectKey]bool{}, map[string]bool{allNamespaces: true}
	for _, p := range g.members {
		for _, o := range p.objects {
			isDefined[o.key], hasNamespace[o.key.namespace] = true, true
		}
	}
	for _, p := range g.uncertain {
		for _, o := range p.objects {
			if !isDefined[o.key] && hasNamespace[o.key.namespace] && (o.isPolicy() || o.isWorkload()) {
				isDefined[o.key], all = true, append(all, o)
			}
		}
	}
	return all
}
