package diff

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
)

// region is a set of connections, represented as a node of a reduced, ordered decision diagram with integer variables
// and interval edges. Within one diagram, equal sets have equal region values.
type region int32

const (
	nowhere region = iota
	everywhere
)

// variable is one property of a connection, such as the value of a label. Lower variables are tested first.
type variable uint32

// span is the half-open interval [first, end) of a variable's values.
type span struct{ first, end uint32 }

const endOfValues = math.MaxUint32

func single(value uint32) span { return span{value, value + 1} }

// spanSet is a sorted list of spans that neither overlap nor touch.
type values []span

func valuesOf(spans []span) (out values) {
	for _, s := range slices.SortedFunc(slices.Values(spans), func(a, b span) int { return cmp.Compare(a.first, b.first) }) {
		if n := len(out) - 1; n >= 0 && s.first <= out[n].end {
			out[n].end = max(out[n].end, s.end)
		} else {
			out = append(out, s)
		}
	}
	return out
}

func (v values) has(value uint32) bool {
	return slices.ContainsFunc(v, func(s span) bool { return s.first <= value && value < s.end })
}

// edge leads to a child region for the values from the previous edge's end up to, but excluding, its own.
type edge struct {
	end uint32
	to  region
}

type branch struct {
	variable variable
	edges    []edge
}

// setOperator is a binary set operation, encoded as a truth table: bit 2a+b is the result for the operands a and b.
type operator uint8

const (
	intersection operator = 0b1000
	union        operator = 0b1110
	difference   operator = 0b0100
)

type operation struct {
	operator operator
	a, b     region
}

// maxSteps limits time and memory, because comparing selectors is as hard as Boolean satisfiability.
const maxSteps = 8_000_000

// decisionDiagram stores regions and caches operations on them. After it has exceeded maxSteps, its results are
// meaningless.
type diagram struct {
	branches []branch
	unique   map[string]region
	results  map[operation]region
	steps    int
}

func newDiagram() *diagram {
	leaf := branch{variable: math.MaxUint32}
	return &diagram{branches: []branch{leaf, leaf}, unique: map[string]region{}, results: map[operation]region{}}
}

func (g *diagram) exhausted() bool { return g.steps > maxSteps }

// where returns the region in which variable v has a value in one of spans.
func (g *diagram) where(v variable, spans ...span) region {
	var edges []edge
	for _, s := range valuesOf(spans) {
		edges = extend(extend(edges, s.first, nowhere), s.end, everywhere)
	}
	return g.intern(v, extend(edges, endOfValues, nowhere))
}

func extend(edges []edge, end uint32, to region) []edge {
	switch n := len(edges) - 1; {
	case end == 0 || n >= 0 && edges[n].end == end:
	case n >= 0 && edges[n].to == to:
		edges[n].end = end
	default:
		edges = append(edges, edge{end, to})
	}
	return edges
}

func (g *diagram) intern(v variable, edges []edge) region {
	if len(edges) == 1 {
		return edges[0].to
	}
	key := binary.BigEndian.AppendUint32(make([]byte, 0, 128), uint32(v))
	for _, e := range edges {
		key = binary.BigEndian.AppendUint64(key, uint64(e.end)<<32|uint64(e.to))
	}
	r, known := g.unique[string(key)]
	if !known {
		r = region(len(g.branches))
		g.branches = append(g.branches, branch{v, slices.Clone(edges)})
		g.unique[string(key)] = r
	}
	return r
}

func (g *diagram) and(a, b region) region   { return g.apply(intersection, a, b) }
func (g *diagram) or(a, b region) region    { return g.apply(union, a, b) }
func (g *diagram) minus(a, b region) region { return g.apply(difference, a, b) }

// shortcut returns the result of applying o to a and b, and true, if it can be computed without recursion.
func (o operator) shortcut(a, b region) (region, bool) {
	at := func(a, b region) region { return region(o >> (2*a + b) & 1) }
	var outside, inside, operand region
	switch {
	case a <= everywhere && b <= everywhere:
		return at(a, b), true
	case a <= everywhere:
		outside, inside, operand = at(a, nowhere), at(a, everywhere), b
	case b <= everywhere:
		outside, inside, operand = at(nowhere, b), at(everywhere, b), a
	case a == b:
		outside, inside, operand = at(nowhere, nowhere), at(everywhere, everywhere), a
	default:
		return nowhere, false
	}
	if outside == inside {
		return inside, true
	}
	return operand, inside == everywhere
}

func (g *diagram) apply(o operator, a, b region) region {
	if r, ok := o.shortcut(a, b); ok {
		return r
	}
	key := operation{o, a, b}
	if r, known := g.results[key]; known || g.exhausted() {
		return r
	}
	v := min(g.branches[a].variable, g.branches[b].variable)
	left, right := g.edges(a, v), g.edges(b, v)
	g.steps += len(left) + len(right)
	edges := make([]edge, 0, 8)
	for len(left) > 0 {
		end := min(left[0].end, right[0].end)
		edges = extend(edges, end, g.apply(o, left[0].to, right[0].to))
		if left[0].end == end {
			left = left[1:]
		}
		if right[0].end == end {
			right = right[1:]
		}
	}
	r := g.intern(v, edges)
	g.results[key] = r
	return r
}

func (g *diagram) edges(r region, v variable) []edge {
	if g.branches[r].variable == v {
		return g.branches[r].edges
	}
	return []edge{{endOfValues, r}}
}

// bounds returns the values that each variable takes in the non-empty region r, and omits variables that take every
// value. known caches the results.
func (g *diagram) bounds(r region, known map[region]map[variable]values) map[variable]values {
	if out, ok := known[r]; ok || r <= everywhere {
		return out
	}
	spans, count := map[variable][]span{}, map[variable]int{}
	b, first := g.branches[r], uint32(0)
	for _, e := range b.edges {
		if e.to != nowhere {
			spans[b.variable] = append(spans[b.variable], span{first, e.end})
			count[b.variable]++
			for v, some := range g.bounds(e.to, known) {
				spans[v] = append(spans[v], some...)
				count[v]++
			}
		}
		first = e.end
	}
	out := map[variable]values{}
	for v, some := range spans {
		if all := valuesOf(some); count[v] == count[b.variable] && all[0] != (span{0, endOfValues}) {
			out[v] = all
		}
	}
	known[r] = out
	return out
}
