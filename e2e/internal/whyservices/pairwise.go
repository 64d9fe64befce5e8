package whyservices

import (
	"math/rand/v2"
	"slices"
	"strings"
)

// blockers returns the sets of dimensions whose values are likely to block the connection in both families. They only
// guide the choice of cases, and never decide whether a verdict is right.
func (c Case) blockers() (all [][2]dimension) {
	dialsClusterIP := c.is(target, clusterIP, noSelector, externalName)
	disjoint := func(a, b dimension) bool { return c.is(a, ipv4, ipv6) && c.is(b, ipv4, ipv6) && c[a] != c[b] }
	// Ranges of one family leave only the other family open to most clients.
	closes := func(d dimension) bool { return c.is(d, ipv4, ipv6) && strings.HasPrefix(c[sourceRanges], c[d]) }
	for _, o := range []struct {
		a, b   dimension
		blocks bool
	}{
		{endpoints, endpoints, c.hasService() && c.is(endpoints, unready, none)},
		{endpoints, target, c[endpoints] == terminating && c[target] == headless},
		{client, target, (dialsClusterIP || c[target] == pod) && c[client] == outside},
		{client, internalPolicy, dialsClusterIP && c[internalPolicy] == nodeLocal && c.is(client, remotePod, remoteHost)},
		{entryNode, externalPolicy, c[externalPolicy] == nodeLocal && c[entryNode] == remoteNode},
		{serviceFamilies, listener, disjoint(serviceFamilies, listener)},
		{serviceFamilies, policy, disjoint(serviceFamilies, policy)},
		{listener, policy, disjoint(listener, policy)},
		{sourceRanges, sourceRanges, c[sourceRanges] == noClient},
		{sourceRanges, serviceFamilies, closes(serviceFamilies)},
		{sourceRanges, listener, closes(listener)},
		{sourceRanges, policy, closes(policy)},
	} {
		if o.blocks {
			all = append(all, [2]dimension{o.a, o.b})
		}
	}
	return all
}

// pair is two values, as indexes into dimension.values. a is less than b.
type pair struct{ a, b, valueA, valueB int8 }

// pairs returns the pairs that a case covers. A blocker in a third dimension would decide the result alone, so the
// case does not cover such a pair.
func (c Case) pairs() (all []pair) {
	var index [dimensionCount]int8
	for d := range dimensionCount {
		index[d] = int8(slices.Index(d.values(), c[d]))
		if index[d] < 0 && c[d] != "" {
			return nil // blockers knows only the generated values
		}
	}
	blockers := c.blockers()
	for b := range feature {
		for a := range b {
			isThird := func(d dimension) bool { return d != a && d != b }
			masked := slices.ContainsFunc(blockers, func(o [2]dimension) bool { return isThird(o[0]) || isThird(o[1]) })
			if c[a] != "" && c[b] != "" && !masked {
				all = append(all, pair{int8(a), int8(b), index[a], index[b]})
			}
		}
	}
	return all
}

// combinations returns every possible case that has the values of c in the dimensions before d.
func combinations(c Case, d dimension) (all []Case) {
	switch {
	case !c.isPossible():
		return nil
	case d == dimensionCount:
		return []Case{c}
	case !c.has(d):
		return combinations(c, d+1)
	}
	for _, c[d] = range d.values() {
		all = append(all, combinations(c, d+1)...)
	}
	return all
}

// generate returns the listed cases, and further ones until every possible pair is covered. It always adds a case that
// covers the most new pairs, and the seed breaks ties.
func generate(seed int) (cases []Case) {
	covered := map[pair]bool{}
	add := func(c Case) {
		cases = append(cases, c)
		for _, p := range c.pairs() {
			covered[p] = true
		}
	}
	for _, c := range listedCases() {
		add(c)
	}
	candidates := combinations(Case{}, 0)
	order := rand.New(rand.NewPCG(uint64(seed), 0)).Perm(len(candidates))
	uncovered := make([][]pair, len(candidates))
	for i, c := range candidates {
		uncovered[i] = c.pairs()
	}
	for gain := int(dimensionCount * dimensionCount / 2); gain > 0; gain-- {
		for _, i := range order {
			if len(uncovered[i]) < gain {
				continue
			}
			uncovered[i] = slices.DeleteFunc(uncovered[i], func(p pair) bool { return covered[p] })
			if len(uncovered[i]) == gain {
				add(candidates[i])
			}
		}
	}
	return cases
}
