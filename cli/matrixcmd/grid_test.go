package matrixcmd

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
	"github.com/kithnet/kith/policy/random"
)

// TestGroupedTableAgreesWithPerPodVerdicts checks that the table, in which equivalent pods share a row or column,
// agrees with the per-pod list. For random sources and destinations, each symbol must equal the listed verdict of every
// pair of pods in its row and column. A pod's connection to itself counts only if there is no other pair.
func TestGroupedTableAgreesWithPerPodVerdicts(t *testing.T) {
	port := matrix.Port{Protocol: identity.TCP, Number: 80}
	onlyFrom, onlyTo := 0, 0
	for seed := range testscale.Seeds(t, 150) {
		r := random.New(seed)
		m, all := matrixAndEndpoints(random.Replicated(r))
		q := resolvedQuery{matrix: m, from: randomSubset(r, all), to: randomSubset(r, all), ports: []matrix.Port{port}}
		g := newGrid(q, output.DefaultWidth)
		body := g.symbolRows(port, newDenyReasons())
		listed := map[[2]string][]matrix.Cell{}
		for c := range q.cells() {
			pair := [2]string{c.From.Name, c.To.Name}
			listed[pair] = append(listed[pair], c)
		}
		for i, row := range g.from {
			for j, column := range g.to {
				if row.Endpoints[0].Name == column.Endpoints[0].Name && len(row.Endpoints)+len(column.Endpoints) == 3 {
					onlyFrom, onlyTo = onlyFrom+len(row.Endpoints)-1, onlyTo+len(column.Endpoints)-1
				}
				for _, pair := range memberPairs(row, column) {
					if want := verdictSymbol(listed[pair]); body[i][j] != want {
						t.Fatalf("seed %d: %s to %s is %s, but %s to %s is %s", seed, row.Name, column.Name, body[i][j], pair[0], pair[1], want)
					}
				}
			}
		}
	}
	if onlyFrom == 0 || onlyTo == 0 {
		t.Errorf("a pod was paired with its own group %d times as a source and %d times as a destination, want both at least once", onlyTo, onlyFrom)
	}
}

// matrixAndEndpoints returns a cluster's matrix and its endpoints: the pods whose IPs no other pod shares, and one
// external IP.
func matrixAndEndpoints(c policy.Cluster) (*matrix.Matrix, []matrix.Endpoint) {
	m, podsByIP := matrix.New(c), map[netip.Addr]int{}
	for _, p := range c.Pods {
		for _, a := range p.Addresses {
			podsByIP[a]++
		}
	}
	var all []matrix.Endpoint
	for _, p := range c.Pods {
		if !slices.ContainsFunc(p.Addresses, func(a netip.Addr) bool { return podsByIP[a] > 1 }) {
			all = append(all, matrix.Endpoint{Name: p.Key().String(), Namespace: p.Namespace, Labels: p.Labels, Addresses: p.Addresses})
		}
	}
	return m, append(all, matrix.Endpoint{Name: "203.0.113.7", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.7")}})
}

// randomSubset returns a random non-empty subset of all, in random order.
func randomSubset(r *rand.Rand, all []matrix.Endpoint) []matrix.Endpoint {
	all = slices.Clone(all)
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:1+r.IntN(len(all))]
}

// memberPairs returns all pairs of members of two groups. It pairs a pod with itself only if there is no other pair.
func memberPairs(from, to matrix.Group) [][2]string {
	var two, one [][2]string
	for _, a := range from.Endpoints {
		for _, b := range to.Endpoints {
			if a.Name == b.Name {
				one = append(one, [2]string{a.Name, b.Name})
			} else {
				two = append(two, [2]string{a.Name, b.Name})
			}
		}
	}
	if len(two) > 0 {
		return two
	}
	return one
}
