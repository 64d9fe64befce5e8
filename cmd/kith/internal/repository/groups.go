package repository

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
)

// maxFullGroups is the number of groups that get every part that fits. A later group gets only the parts in the
// namespaces of its first part, so that many alternatives do not multiply the work for the rest of the repository.
const maxFullGroups = 6

// part is a set of objects that are installed together: a kustomization, a chart, or the plain files of a directory.
type part struct {
	path    string
	objects []object
	gaps    []gap
	// hasAssumedNamespace is set for a chart whose namespace the repository does not state.
	hasAssumedNamespace bool
}

// group is a set of parts that can be in one cluster.
type group struct {
	name    string
	members []*part
	// uncertain has the other parts that may be in that cluster too.
	uncertain []*part
}

// relation says why two parts are not checked together.
type relation int

const (
	compatible relation = iota
	clashing            // they cannot be checked together, but a cluster may have both
	variants            // they are versions of the same thing, such as two overlays, so a cluster has only one
)

// relations holds the relation of each pair of parts, by their indexes.
type relations [][]relation

func (r relations) raise(i, j int, to relation) {
	r[i][j] = max(r[i][j], to)
	r[j][i] = r[i][j]
}

// groupParts returns groups that together contain all parts.
func groupParts(parts []*part) (groups []group) {
	related := relate(parts)
	isCovered := make([]bool, len(parts))
	order := byProminence(parts, related)
	for _, seed := range order {
		if isCovered[seed] {
			continue
		}
		candidates := slices.Clone(order)
		if len(groups) >= maxFullGroups {
			namespaces := append(parts[seed].namespaces(), allNamespaces)
			candidates = slices.DeleteFunc(candidates, func(i int) bool { return !parts[i].touches(namespaces) })
		}
		slices.SortStableFunc(candidates, func(i, j int) int { return rank(isCovered, i) - rank(isCovered, j) })
		members := []int{seed}
		for _, i := range candidates {
			if i != seed && related.toAny(i, members) == compatible {
				members = append(members, i)
			}
		}
		g := group{name: parts[seed].path}
		for i, p := range parts {
			if slices.Contains(members, i) {
				g.members, isCovered[i] = append(g.members, p), true
			} else if related.toAny(i, members) != variants {
				g.uncertain = append(g.uncertain, p)
			}
		}
		groups = append(groups, g)
	}
	return groups
}

// byProminence returns the indexes of the parts, in the order in which they start and join groups. A large part with
// rivals goes first, because its path is a good name for a group.
func byProminence(parts []*part, related relations) []int {
	order, strongest, size := make([]int, len(parts)), make([]relation, len(parts)), make([]int, len(parts))
	for i, p := range parts {
		order[i], strongest[i] = i, slices.Max(related[i])
		size[i] = p.count(object.isWorkload) + p.count(object.isPolicy)
	}
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Or(cmp.Compare(strongest[j], strongest[i]), size[j]-size[i]) })
	return order
}

// rank orders the parts that no group has yet before the others.
func rank(isCovered []bool, i int) int {
	if isCovered[i] {
		return 1
	}
	return 0
}

func (r relations) toAny(i int, others []int) (strongest relation) {
	for _, j := range others {
		strongest = max(strongest, r[i][j])
	}
	return strongest
}

// relate compares the parts by their objects, and extends the result to the directories around them.
func relate(parts []*part) relations {
	related := make(relations, len(parts))
	for i := range related {
		related[i] = make([]relation, len(parts))
	}
	forks := map[fork]relation{}
	for pair, common := range overlaps(parts) {
		p, q := parts[pair[0]], parts[pair[1]]
		f := forkOf(p.path, q.path)
		shared, sizes := len(common.workloads), []int{p.count(object.isWorkload), q.count(object.isWorkload)}
		policies := []int{p.count(object.isPolicy), q.count(object.isPolicy)}
		if slices.Max(sizes) == 0 {
			shared, sizes = len(common.policies), policies
		}
		isMostOfOne, isMostOfBoth := 2*shared > slices.Min(sizes), 2*shared > slices.Max(sizes)
		// A copy without policies, or of only a few workloads, may rely on the policies beside the original.
		isSelfContained := isMostOfBoth && (policies[0] > 0) == (policies[1] > 0)
		switch {
		case isMostOfOne && (common.hasSameSource || f.isAnywhere && isSelfContained):
			related.raise(pair[0], pair[1], variants)
			forks[f] = f.strongestRelation()
		case isMostOfOne:
			related.raise(pair[0], pair[1], clashing)
			forks[f] = max(forks[f], clashing)
		case common.differs:
			related.raise(pair[0], pair[1], clashing)
		}
	}
	sides := sidesOf(parts)
	for f, across := range forks {
		left, right := sides[side{f.left, f.isAnywhere}], sides[side{f.right, f.isAnywhere}]
		for i := range left {
			for j := range right {
				if !right[i] && !left[j] {
					related.raise(i, j, across)
				}
			}
		}
	}
	related.separateClaims(parts)
	return related
}

// separateClaims keeps other workloads out of each namespace that a chart claims.
func (r relations) separateClaims(parts []*part) {
	for i, p := range parts {
		for _, namespace := range p.claimedNamespaces() {
			for j, q := range parts {
				if i != j && slices.ContainsFunc(q.objects, func(o object) bool { return o.key.namespace == namespace && o.isWorkload() }) {
					r.raise(i, j, clashing)
				}
			}
		}
	}
}

// claimedNamespaces returns the assumed namespaces in which a chart has workloads, and a policy for all pods. Other
// workloads may be there only because of the assumption.
func (p *part) claimedNamespaces() (namespaces []string) {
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

// overlap describes the objects that two parts both define.
type overlap struct {
	workloads, policies map[objectKey]bool // the keys in the first part
	differs             bool               // an object has two definitions
	hasSameSource       bool               // a workload or policy comes from the same manifest
}

// overlaps returns the overlap of each pair of parts that has one.
func overlaps(parts []*part) map[[2]int]*overlap {
	type definition struct {
		part int
		object
	}
	all, seen := map[[2]int]*overlap{}, map[objectKey][]definition{}
	for j, p := range parts {
		for _, o := range p.objects {
			for _, key := range p.identities(o) {
				for _, earlier := range seen[key] {
					pair := [2]int{earlier.part, j}
					if earlier.part == j {
						continue
					}
					if all[pair] == nil {
						all[pair] = &overlap{workloads: map[objectKey]bool{}, policies: map[objectKey]bool{}}
					}
					all[pair].add(earlier.object, o)
				}
				seen[key] = append(seen[key], definition{j, o})
			}
		}
	}
	return all
}

// identities returns the keys under which an object counts as the same in another part. A workload from one manifest is
// the same in another namespace, and among overlays also under another name.
func (p *part) identities(o object) []objectKey {
	switch parent := filepath.Dir(p.path); {
	case o.isWorkload() && filepath.Base(parent) == "overlays":
		return []objectKey{o.key, {kind: o.position(), name: o.key.name}, {kind: o.position(), namespace: parent}}
	case o.isWorkload():
		return []objectKey{o.key, {kind: o.position(), name: o.key.name}}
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
	hasSameSource := first.File == second.File && first.LineOffset+first.Node.Line == second.LineOffset+second.Node.Line
	differs := first.key == second.key && first.differsFrom(second)
	c.differs = c.differs || differs
	switch {
	case first.isWorkload():
		c.workloads[first.key] = true
	case first.isPolicy() && (differs || hasSameSource):
		c.policies[first.key] = true
	default:
		return
	}
	c.hasSameSource = c.hasSameSource || hasSameSource
}

// fork is the point at which the paths of two versions of the same thing diverge. What lies on one side of it does not
// belong with what lies on the other.
type fork struct {
	left, right string
	// isAnywhere means that the paths differ in only one element, such as dev and prod. The sides are then these names
	// in any path. Otherwise they are directories.
	isAnywhere bool
}

func forkOf(p, q string) fork {
	a, b := elements(p), elements(q)
	i := 0
	for i < len(a) && i < len(b) && a[i] == b[i] {
		i++
	}
	switch {
	case i == len(a) || i == len(b) || p == "." || q == ".":
		return fork{} // one part contains the other
	case slices.Equal(a[i+1:], b[i+1:]):
		return fork{a[i], b[i], true}
	}
	separator := string(filepath.Separator)
	return fork{left: strings.Join(a[:i+1], separator), right: strings.Join(b[:i+1], separator)}
}

func (f fork) strongestRelation() relation {
	if f.isAnywhere {
		return variants
	}
	return clashing
}

// side is one side of a fork.
type side struct {
	name       string
	isAnywhere bool
}

// sidesOf returns the set of the parts, by index, on each possible side.
func sidesOf(parts []*part) map[side]map[int]bool {
	all := map[side]map[int]bool{}
	for i, p := range parts {
		names := elements(p.path)
		for n, name := range names {
			for _, s := range []side{{name, true}, {strings.Join(names[:n+1], string(filepath.Separator)), false}} {
				if all[s] == nil {
					all[s] = map[int]bool{}
				}
				all[s][i] = true
			}
		}
	}
	return all
}

func (p *part) count(matches func(object) bool) (n int) {
	for _, o := range p.objects {
		if matches(o) {
			n++
		}
	}
	return n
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

// touches reports whether the part has a policy, a workload or the Namespace for one of the namespaces.
func (p *part) touches(namespaces []string) bool {
	return slices.ContainsFunc(p.objects, func(o object) bool {
		return o.decidesVerdicts() && slices.Contains(namespaces, o.key.namespace) || o.Kind == "Namespace" && slices.Contains(namespaces, o.key.name)
	})
}

// joinDirectories joins the files of each directory into one part. Files that define an object in different ways remain
// parts of their own.
func joinDirectories(files []*part) (parts []*part) {
	isSeparate := map[int]bool{}
	for pair, common := range overlaps(files) {
		if common.differs && filepath.Dir(files[pair[0]].path) == filepath.Dir(files[pair[1]].path) {
			isSeparate[pair[0]], isSeparate[pair[1]] = true, true
		}
	}
	joined := map[string]*part{}
	for i, file := range files {
		path := filepath.Dir(file.path)
		if isSeparate[i] {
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

// objects returns the first definition of each object. It omits a Namespace whose definitions differ, so that its labels
// are unknown.
func (g group) objects() (all []object) {
	first, isDisputed := map[objectKey]object{}, map[objectKey]bool{}
	for _, p := range g.members {
		for _, o := range p.objects {
			if earlier, isRepeated := first[o.key]; !isRepeated {
				first[o.key], all = o, append(all, o)
			} else if o.Kind == "Namespace" && earlier.differsFrom(o) {
				isDisputed[o.key] = true
			}
		}
	}
	undisputed := slices.DeleteFunc(slices.Clone(all), func(o object) bool { return isDisputed[o.key] })
	if len(undisputed) == 0 {
		return all
	}
	return undisputed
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
