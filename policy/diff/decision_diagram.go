package diff

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"sort"
)

// region is a set of connections. It is an index into decisionDiagram.nodes, the nodes of a reduced, ordered decision
// diagram in which each node tests one integer variable and has one edge per interval of values. Within one diagram,
// equal sets have the same index, so regions can be compared with ==.
type region int32

const (
	emptyRegion region = iota
	fullRegion
)

// diagramVar identifies one property of a connection, such as the value of a label. The diagram tests variables with
// lower numbers first, except for diagramOptions.lastGroup.
type diagramVar uint32

// span is the half-open interval [first, end) of a variable's values.
type span struct{ first, end uint32 }

const endOfValues = math.MaxUint32

// singleValueSpan returns the span that contains only value.
func singleValueSpan(value uint32) span { return span{value, value + 1} }

func (s span) compare(t span) int {
	return cmp.Or(cmp.Compare(s.first, t.first), cmp.Compare(s.end, t.end))
}

// spanSet is a sorted list of spans that neither overlap nor touch.
type spanSet []span

// newSpanSet returns the union of spans, which it overwrites.
func newSpanSet(spans []span) spanSet {
	slices.SortFunc(spans, span.compare)
	out := spans[:0]
	for _, s := range spans {
		if n := len(out) - 1; n >= 0 && s.first <= out[n].end {
			out[n].end = max(out[n].end, s.end)
		} else {
			out = append(out, s)
		}
	}
	return out
}

func (ss spanSet) contains(value uint32) bool {
	i := sort.Search(len(ss), func(i int) bool { return value < ss[i].end })
	return i < len(ss) && ss[i].first <= value
}

func (ss spanSet) complement() (out spanSet) {
	next := uint32(0)
	for _, s := range append(slices.Clip(ss), span{first: endOfValues}) {
		if next < s.first {
			out = append(out, span{next, s.first})
		}
		next = s.end
	}
	return out
}

// diagramEdge leads from a node to a child region. The edge covers the variable's values from the previous edge's end
// (inclusive) to this edge's end (exclusive).
type diagramEdge struct {
	end uint32
	to  region
}

type diagramNode struct {
	variable diagramVar
	edges    []diagramEdge
}

// setOperator is a binary set operation, encoded as a 4-bit truth table. With a and b being 1 if an element is in the
// first and second operand, bit number 2*a+b says whether the element is in the result.
type setOperator uint8

const (
	opIntersection setOperator = 0b1000
	opUnion        setOperator = 0b1110
	opDifference   setOperator = 0b0100
	opExclusiveOr  setOperator = 0b0110
)

type operationCacheKey struct {
	operator setOperator
	a, b     region
}

// maxSteps limits the number of edges that a diagram's set operations may visit, which bounds time and memory. The
// limit is needed because comparing selectors is as hard as Boolean satisfiability.
const maxSteps = 8_000_000

type diagramOptions struct {
	stepLimit int
	lastGroup diagramVar // if not 0, a group of variables that is tested after all others
}

// rank returns the position of v in the order in which variables are tested.
func (o diagramOptions) rank(v diagramVar) diagramVar {
	if o.lastGroup != 0 && v.group() == o.lastGroup {
		return v | 1<<31
	}
	return v
}

// decisionDiagram stores regions and caches set operations on them. Once the step count exceeds its limit, the
// operations return meaningless results, so callers must check overStepLimit.
type decisionDiagram struct {
	diagramOptions
	nodes          []diagramNode
	regionByKey    map[string]region
	operationCache map[operationCacheKey]region
	steps          int
}

func newDiagram(options diagramOptions) *decisionDiagram {
	leaf := diagramNode{variable: math.MaxUint32}
	return &decisionDiagram{diagramOptions: options, nodes: []diagramNode{leaf, leaf}, regionByKey: map[string]region{}, operationCache: map[operationCacheKey]region{}}
}

func (d *decisionDiagram) overStepLimit() bool { return d.steps > d.stepLimit }

// where returns the region in which variable v has a value in one of spans.
func (d *decisionDiagram) where(v diagramVar, spans ...span) region {
	edges := make([]diagramEdge, 0, 8)
	for _, s := range newSpanSet(append(make([]span, 0, 8), spans...)) {
		edges = appendEdge(appendEdge(edges, s.first, emptyRegion), s.end, fullRegion)
	}
	return d.intern(v, appendEdge(edges, endOfValues, emptyRegion))
}

func appendEdge(edges []diagramEdge, end uint32, to region) []diagramEdge {
	switch n := len(edges) - 1; {
	case end == 0 || n >= 0 && edges[n].end == end:
	case n >= 0 && edges[n].to == to:
		edges[n].end = end
	default:
		edges = append(edges, diagramEdge{end, to})
	}
	return edges
}

// intern returns the region that tests v and has the given edges, reusing an identical node if one exists.
func (d *decisionDiagram) intern(v diagramVar, edges []diagramEdge) region {
	if len(edges) == 1 {
		return edges[0].to
	}
	key := binary.BigEndian.AppendUint32(make([]byte, 0, 128), uint32(v))
	for _, e := range edges {
		key = binary.BigEndian.AppendUint64(key, uint64(e.end)<<32|uint64(e.to))
	}
	r, known := d.regionByKey[string(key)]
	if !known {
		r = region(len(d.nodes))
		d.nodes = append(d.nodes, diagramNode{v, slices.Clone(edges)})
		d.regionByKey[string(key)] = r
	}
	return r
}

func (d *decisionDiagram) and(a, b region) region   { return d.apply(opIntersection, a, b) }
func (d *decisionDiagram) or(a, b region) region    { return d.apply(opUnion, a, b) }
func (d *decisionDiagram) minus(a, b region) region { return d.apply(opDifference, a, b) }
func (d *decisionDiagram) xor(a, b region) region   { return d.apply(opExclusiveOr, a, b) }

func (d *decisionDiagram) union(all []region) (out region) {
	for _, r := range all {
		out = d.or(out, r)
	}
	return out
}

// trivialResult returns the result of applying o to a and b, and true, if it can be computed without recursion.
func (o setOperator) trivialResult(a, b region) (region, bool) {
	at := func(a, b region) region { return region(o >> (2*a + b) & 1) }
	var outside, inside, operand region
	switch {
	case a <= fullRegion && b <= fullRegion:
		return at(a, b), true
	case a <= fullRegion:
		outside, inside, operand = at(a, emptyRegion), at(a, fullRegion), b
	case b <= fullRegion:
		outside, inside, operand = at(emptyRegion, b), at(fullRegion, b), a
	case a == b:
		outside, inside, operand = at(emptyRegion, emptyRegion), at(fullRegion, fullRegion), a
	default:
		return emptyRegion, false
	}
	if outside == inside {
		return inside, true
	}
	return operand, inside == fullRegion
}

func (d *decisionDiagram) apply(o setOperator, a, b region) region {
	if r, ok := o.trivialResult(a, b); ok {
		return r
	}
	key := operationCacheKey{o, a, b}
	if r, known := d.operationCache[key]; known || d.overStepLimit() {
		return r
	}
	v := d.nodes[a].variable
	if other := d.nodes[b].variable; d.rank(other) < d.rank(v) {
		v = other
	}
	left, right := d.edgesFor(a, v), d.edgesFor(b, v)
	d.steps += len(left) + len(right)
	edges := make([]diagramEdge, 0, 8)
	for len(left) > 0 {
		end := min(left[0].end, right[0].end)
		edges = appendEdge(edges, end, d.apply(o, left[0].to, right[0].to))
		if left[0].end == end {
			left = left[1:]
		}
		if right[0].end == end {
			right = right[1:]
		}
	}
	r := d.intern(v, edges)
	d.operationCache[key] = r
	return r
}

// edgesFor returns the edges of r for variable v. If r does not test v, a single edge leads back to r.
func (d *decisionDiagram) edgesFor(r region, v diagramVar) []diagramEdge {
	if d.nodes[r].variable == v {
		return d.nodes[r].edges
	}
	return []diagramEdge{{endOfValues, r}}
}

// valueBounds returns the values that each variable takes in the non-empty region r, and omits variables that take
// every value. The map known caches the results by region.
func (d *decisionDiagram) valueBounds(r region, known map[region]map[diagramVar]spanSet) map[diagramVar]spanSet {
	if out, ok := known[r]; ok || r <= fullRegion {
		return out
	}
	spans, count := map[diagramVar][]span{}, map[diagramVar]int{}
	node, first := d.nodes[r], uint32(0)
	for _, e := range node.edges {
		if e.to != emptyRegion {
			spans[node.variable] = append(spans[node.variable], span{first, e.end})
			count[node.variable]++
			for v, varSpans := range d.valueBounds(e.to, known) {
				spans[v] = append(spans[v], varSpans...)
				count[v]++
			}
		}
		first = e.end
	}
	out := map[diagramVar]spanSet{}
	for v, varSpans := range spans {
		if all := newSpanSet(varSpans); count[v] == count[node.variable] && all[0] != (span{0, endOfValues}) {
			out[v] = all
		}
	}
	known[r] = out
	return out
}
