package diff

import (
	"maps"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// changeScope returns a superset of the connections whose decision in direction d differs between the versions.
// Evaluating only those keeps the diagram small, because the rules for other peers and ports add nothing to it.
func (s *connectionSpace) changeScope(clusters [numVersions]policy.Cluster, d policy.Direction) region {
	sameInputs := s.fixed == nil && haveSameNamespaces(clusters) && slices.Equal(clusters[0].APIServer, clusters[1].APIServer)
	scope, namespaces := emptyRegion, map[string]bool{}
	for _, pair := range pairPolicies(clusters, d) {
		samePolicy := reflect.DeepEqual(pair[0], pair[1])
		if samePolicy && sameInputs {
			continue
		}
		before, after := s.ruleRegions(pair[0], d, 0), s.ruleRegions(pair[1], d, 1)
		if namespace := max(pair[0].Namespace, pair[1].Namespace); namespace != "" {
			// The rules of a NetworkPolicy only allow, so their order is irrelevant.
			namespaces[namespace] = true
			scope = s.or(scope, s.xor(s.union(before), s.union(after)))
		} else if !samePolicy || !slices.Equal(before, after) {
			scope = s.or(scope, s.or(s.union(before), s.union(after)))
		}
	}
	for _, namespace := range slices.Sorted(maps.Keys(namespaces)) {
		var isolated [numVersions]region
		for v, c := range clusters {
			for _, p := range c.Policies {
				if p.Namespace == namespace && p.RulesFor(d) != nil {
					isolated[v] = s.or(isolated[v], s.subjectRegion(p, v))
				}
			}
		}
		scope = s.or(scope, s.xor(isolated[0], isolated[1]))
	}
	return scope
}

func haveSameNamespaces(clusters [numVersions]policy.Cluster) bool {
	return slices.EqualFunc(clusters[0].Namespaces, clusters[1].Namespaces, func(a, b identity.Namespace) bool {
		return a.Name == b.Name && maps.Equal(a.Labels, b.Labels)
	})
}

// pairPolicies returns both versions of each policy that applies to direction d. A missing version is the zero Policy.
func pairPolicies(clusters [numVersions]policy.Cluster, d policy.Direction) (pairs [][numVersions]policy.Policy) {
	indexes := map[policy.Name]int{}
	for v, c := range clusters {
		for _, p := range c.Policies {
			if p.RulesFor(d) == nil {
				continue
			}
			if _, known := indexes[p.Key()]; !known {
				indexes[p.Key()] = len(pairs)
				pairs = append(pairs, [numVersions]policy.Policy{})
			}
			pairs[indexes[p.Key()]][v] = p
		}
	}
	return pairs
}

// ruleRegions returns the connections that each rule of p matches.
func (s *connectionSpace) ruleRegions(p policy.Policy, d policy.Direction, version int) (out []region) {
	if p.RulesFor(d) == nil {
		return nil
	}
	for _, rule := range *p.RulesFor(d) {
		out = append(out, s.union(s.matchRegions(p, rule, d, version)))
	}
	return out
}
