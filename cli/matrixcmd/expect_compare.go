package matrixcmd

import (
	"math/big"
	"math/bits"
	"slices"

	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/matrix"
)

// comparison compares an expectation with a matrix and its extension. It compares all ports of a pair at once, as bit
// sets in which bit i represents ports[i], and builds only the cells that may differ.
type comparison struct {
	*expectation
	matrix     *matrix.Matrix
	table      *matrix.PortTable
	from, to   []comparedEndpoint
	ports      []matrix.Port
	queryPorts big.Int // the ports that are not of the extension
	cellCount  int     // the number of cells compared so far

	// These sets describe the current pair. They are fields so that their memory is reused.
	allowed, denied, decided, covered, candidates, linePorts, mismatched big.Int
}

type comparedEndpoint struct {
	matrix.Endpoint
	isExtension bool
	patterns    big.Int // bit i is set if expectation.patternLines[i] selects this endpoint
}

func newComparison(e *expectation, q resolvedQuery, x extension) *comparison {
	c := &comparison{expectation: e, matrix: q.matrix, ports: slices.Concat(q.ports, x.ports)}
	c.table = q.matrix.PortTable(c.ports)
	c.from, c.to = e.comparedEndpoints(fromField, q.from, x.from), e.comparedEndpoints(toField, q.to, x.to)
	for i := range q.ports {
		c.queryPorts.SetBit(&c.queryPorts, i, 1)
	}
	var texts []string
	for _, p := range c.ports {
		texts = append(texts, p.String())
	}
	for pattern, set := range e.portSets {
		matches := names.Glob(pattern)
		for i, text := range texts {
			if matches(text) {
				set.SetBit(set, i, 1)
			}
		}
	}
	return c
}

func (e *expectation) comparedEndpoints(field int, ofQuery, ofExtension []matrix.Endpoint) (all []comparedEndpoint) {
	for i, end := range slices.Concat(ofQuery, ofExtension) {
		all = append(all, comparedEndpoint{Endpoint: end, isExtension: i >= len(ofQuery)})
	}
	for bit, l := range e.patternLines {
		matches := names.Glob(l.fields[field])
		for i := range all {
			// A wildcard selects only the endpoints of the matrix, so that one line's IP does not widen the other
			// lines.
			if end := &all[i]; end.Name == l.fields[field] || !end.isExtension && matches(end.Name) {
				end.patterns.SetBit(&end.patterns, bit, 1)
			}
		}
	}
	return all
}

// differences iterates over the cells that differ, each with the last line that matches it, or nil. Of the ports that
// only a wildcard matches, it yields at most one that contradicts a line for each pair.
func (c *comparison) differences(yield func(matrix.Cell, *expectedLine) bool) {
	var lines []*expectedLine
	var patterns big.Int
	for i := range c.from {
		for j := range c.to {
			from, to := &c.from[i], &c.to[j]
			lines = append(lines[:0], c.pairLines[[2]string{from.Name, to.Name}]...)
			for bit := range bitSet(patterns.And(&from.patterns, &to.patterns).Bits()).members {
				lines = append(lines, c.patternLines[bit])
			}
			slices.SortFunc(lines, func(a, b *expectedLine) int { return b.index - a.index })
			c.findCandidatePorts(from, to, lines)
			if !c.compareCandidatePorts(from, to, lines, yield) {
				return
			}
		}
	}
}

// findCandidatePorts sets c.candidates to the ports of a pair that may differ from its lines, and counts the cells of
// the other ports. The file's last line comes first.
func (c *comparison) findCandidatePorts(from, to *comparedEndpoint, lines []*expectedLine) {
	c.candidates.SetInt64(0)
	if !from.isExtension && !to.isExtension {
		c.candidates.Set(&c.queryPorts)
	}
	for _, l := range lines {
		c.candidates.Or(&c.candidates, l.ports)
	}
	if c.candidates.Sign() == 0 {
		return
	}
	c.table.PairVerdicts(&from.Endpoint, &to.Endpoint, &c.allowed, &c.denied)
	c.decided.Or(&c.allowed, &c.denied)
	c.covered.SetInt64(0)
	if c.isOwnIP(from, to) {
		// No policy can change a pod's traffic to its own IP, so the file need not describe it on further ports.
		c.covered.AndNot(&c.candidates, &c.queryPorts)
		c.candidates.And(&c.candidates, &c.queryPorts)
	}
	for _, l := range lines {
		if c.linePorts.And(l.ports, &c.decided); c.linePorts.Sign() == 0 || !l.matchesFamily("") {
			continue
		}
		l.isUsed = true
		c.linePorts.AndNot(&c.linePorts, &c.covered)
		c.covered.Or(&c.covered, &c.linePorts)
		expected := &c.denied
		if l.verdict == "allow" {
			expected = &c.allowed
		}
		c.mismatched.AndNot(&c.linePorts, expected)
		c.candidates.AndNot(&c.candidates, &c.linePorts)
		c.cellCount += bitSet(c.linePorts.Bits()).size() - bitSet(c.mismatched.Bits()).size()
		for port := range bitSet(c.mismatched.Bits()).members {
			if c.candidates.SetBit(&c.candidates, port, 1); c.queryPorts.Bit(port) == 0 {
				break // one port of the extension is enough, and those ports come last
			}
		}
	}
}

// isOwnIP reports whether the pair's traffic goes from an IP to the same IP, and not to another replica.
func (c *comparison) isOwnIP(from, to *comparedEndpoint) bool {
	for _, a := range from.Addresses {
		if slices.Contains(to.Addresses, a) {
			flow := c.matrix.PairCells(&from.Endpoint, &to.Endpoint, c.ports[0])[0].Flow
			return flow.Source == flow.Destination
		}
	}
	return false
}

// compareCandidatePorts yields the differences among c.candidates. It returns false if yield does.
func (c *comparison) compareCandidatePorts(from, to *comparedEndpoint, lines []*expectedLine, yield func(matrix.Cell, *expectedLine) bool) bool {
	var contradicted []*expectedLine
	for port := range bitSet(c.candidates.Bits()).members {
		isQueryPort := c.queryPorts.Bit(port) == 1
		needsLine := isQueryPort && !from.isExtension && !to.isExtension
		for _, cell := range c.matrix.PairCells(&from.Endpoint, &to.Endpoint, c.ports[port]) {
			var last *expectedLine
			for _, l := range slices.Backward(lines) {
				if l.ports.Bit(port) == 1 && l.matchesFamily(cell.Family) {
					l.isUsed, last = true, l
				}
			}
			switch {
			case last == nil && !needsLine:
			case last != nil && last.matchesVerdict(cell):
				c.cellCount++
			case isQueryPort || !slices.Contains(contradicted, last):
				contradicted = append(contradicted, last)
				if c.cellCount++; !yield(cell, last) {
					return false
				}
			}
		}
	}
	return true
}

// bitSet reads the words of a big.Int as a set of bit positions.
type bitSet []big.Word

func (s bitSet) members(yield func(int) bool) {
	for i, word := range s {
		for ; word != 0; word &= word - 1 {
			if !yield(i*bits.UintSize + bits.TrailingZeros(uint(word))) {
				return
			}
		}
	}
}

func (s bitSet) size() (n int) {
	for _, word := range s {
		n += bits.OnesCount(uint(word))
	}
	return n
}
