package matrixcmd

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// maxGridCells is the maximum number of cells in a table. A larger one would be unreadable.
const maxGridCells = 250_000

// grid is the matrix as a human-readable table. Pods that no policy distinguishes share a row and a column.
type grid struct {
	matrix   *matrix.Matrix
	from, to []matrix.Group
	width    int
}

func newGrid(q resolvedQuery, width int) grid {
	return grid{matrix: q.matrix, from: q.matrix.Groups(q.from, q.to), to: q.matrix.Groups(q.to, q.from), width: width}
}

// printGrids prints a table for each port, followed by the reasons for the denials. If several ports have identical
// tables, that table is printed only once.
func printGrids(w io.Writer, q resolvedQuery, width int) error {
	g := newGrid(q, width)
	if size := len(g.from) * len(g.to) * len(q.ports); size > maxGridCells {
		return fmt.Errorf("a table of %d cells is too large: select pods with --from and --to, or use -o list or json", size)
	}
	reasons := newDenyReasons()
	var titles []string
	var bodies [][][]string
	for _, p := range q.ports {
		body := g.symbolRows(p, reasons)
		same := slices.IndexFunc(bodies, func(b [][]string) bool { return slices.EqualFunc(b, body, slices.Equal[[]string]) })
		if same >= 0 {
			titles[same] += ", " + p.String()
			continue
		}
		titles, bodies = append(titles, p.String()), append(bodies, body)
	}
	for i := range bodies {
		fmt.Fprintln(w, titles[i])
		g.print(w, bodies[i])
		fmt.Fprintln(w)
	}
	reasons.print(w, width)
	return nil
}

// symbolRows returns the verdict symbols for port p, row by row, and adds the reasons for denials to r.
func (g grid) symbolRows(p matrix.Port, r *denyReasons) [][]string {
	rows := make([][]string, len(g.from))
	for i := range g.from {
		for j := range g.to {
			cells := g.representativeCells(&g.from[i], &g.to[j], p)
			rows[i] = append(rows[i], verdictSymbol(cells))
			for _, cell := range cells {
				if !cell.Allowed {
					r.add(cell, g.from[i].Name, g.to[j].Name, p)
				}
			}
		}
	}
	return rows
}

// representativeCells returns the verdicts for one member of each group, which represent the whole groups. If possible
// it picks two different pods, because a pod's connection to itself is a special case.
func (g grid) representativeCells(from, to *matrix.Group, p matrix.Port) []matrix.Cell {
	src, dst := &from.Endpoints[0], &to.Endpoints[0]
	if same := src.Name == dst.Name; same && len(to.Endpoints) > 1 {
		dst = &to.Endpoints[1]
	} else if same && len(from.Endpoints) > 1 {
		src = &from.Endpoints[1]
	}
	return g.matrix.PairCells(src, dst, p)
}

func verdictSymbol(cells []matrix.Cell) string {
	switch {
	case len(cells) == 0:
		return "-"
	case len(cells) == 2 && cells[0].Allowed:
		return cells[0].Family[len("IPv"):]
	case len(cells) == 2:
		return cells[1].Family[len("IPv"):]
	case cells[0].Allowed:
		return "✓"
	}
	return "✗"
}

// print writes the verdict symbols with row and column names. If the column names do not fit the width, it numbers the
// columns and prints a legend.
func (g grid) print(w io.Writer, body [][]string) {
	const corner = `from \ to`
	first := len(corner)
	for _, row := range g.from {
		first = max(first, utf8.RuneCountInString(groupTitle(row)))
	}
	heads := make([]string, len(g.to))
	total := first
	for i, column := range g.to {
		heads[i] = groupTitle(column)
		total += 2 + utf8.RuneCountInString(heads[i])
	}
	if total > g.width {
		for i := range heads {
			fmt.Fprintf(w, "%4d  %s\n", i+1, heads[i])
			heads[i] = strconv.Itoa(i + 1)
		}
		// Long row names are shortened before the columns are split into several tables.
		first = min(first, max(g.width-len("  "+strings.Join(heads, "  ")), g.width/2, len(corner)))
	}
	names := g.rowNames(w, first)
	for start := 0; start < len(heads); {
		end := endOfFittingColumns(heads, start, g.width-first)
		printRow(w, first, corner, heads[start:end], heads[start:end])
		for i := range g.from {
			printRow(w, first, names[i], heads[start:end], body[i][start:end])
		}
		start = end
	}
}

// rowNames returns the row names, shortened to width. A shortened name starts with a number that refers to its full
// name in the legend.
func (g grid) rowNames(w io.Writer, width int) (names []string) {
	last := len(g.to)
	for _, row := range g.from {
		name := groupTitle(row)
		if len(name) > width {
			number := 1 + slices.IndexFunc(g.to, func(column matrix.Group) bool { return groupTitle(column) == name })
			if number == 0 {
				last++
				number = last
				fmt.Fprintf(w, "%4d  %s\n", number, name)
			}
			name = fmt.Sprintf("%.*s…", width-1, fmt.Sprintf("[%d] %s", number, name))
		}
		names = append(names, name)
	}
	return names
}

// groupTitle returns the group's name, followed by its size if it has more than one member.
func groupTitle(g matrix.Group) string {
	if len(g.Endpoints) == 1 {
		return g.Name
	}
	return fmt.Sprintf("%s (%d)", g.Name, len(g.Endpoints))
}

// endOfFittingColumns returns the exclusive end index of the columns, beginning at start, that fit into width. It
// includes at least one column.
func endOfFittingColumns(heads []string, start, width int) int {
	end := start
	for end < len(heads) && width >= 2+utf8.RuneCountInString(heads[end]) {
		width -= 2 + utf8.RuneCountInString(heads[end])
		end++
	}
	return max(end, start+1)
}

func printRow(w io.Writer, first int, name string, heads, cells []string) {
	var b strings.Builder
	fmt.Fprintf(&b, "%-*s", first, name)
	for i, cell := range cells {
		fmt.Fprintf(&b, "  %-*s", utf8.RuneCountInString(heads[i]), cell)
	}
	fmt.Fprintln(w, strings.TrimRight(b.String(), " "))
}

// denyReasons collects the reasons for denied flows, each with the pairs that it applies to.
type denyReasons struct {
	all    []*denyReason
	byText map[string]*denyReason
}

type denyReason struct {
	text      string
	pairs     []*deniedPair
	pairIndex map[[2]string]*deniedPair
}

type deniedPair struct {
	from, to string
	ports    Ports
}

func newDenyReasons() *denyReasons { return &denyReasons{byText: map[string]*denyReason{}} }

func (r *denyReasons) add(c matrix.Cell, from, to string, p matrix.Port) {
	_, source, _ := strings.Cut(from, "/")
	_, destination, _ := strings.Cut(to, "/")
	v := c.VerdictWithNames(source, destination)
	for _, d := range []policy.Decision{v.Egress, v.Ingress} {
		if !d.Allowed {
			r.addPair(d.Reason, from, to, p)
		}
	}
}

func (r *denyReasons) addPair(text, from, to string, p matrix.Port) {
	found := r.byText[text]
	if found == nil {
		found = &denyReason{text: text, pairIndex: map[[2]string]*deniedPair{}}
		r.byText[text] = found
		r.all = append(r.all, found)
	}
	pair := found.pairIndex[[2]string{from, to}]
	if pair == nil {
		pair = &deniedPair{from: from, to: to}
		found.pairIndex[[2]string{from, to}] = pair
		found.pairs = append(found.pairs, pair)
	}
	if !slices.Contains(pair.ports, p) {
		pair.ports = append(pair.ports, p)
	}
}

// print writes each reason, followed by the sources and destinations that it denies.
func (r denyReasons) print(w io.Writer, width int) {
	for _, each := range r.all {
		printWrapped(w, "", "✗ "+each.text, width)
		for _, line := range each.lines() {
			printWrapped(w, "    ", line, width)
		}
	}
}

// lines formats the denied pairs compactly: it merges the destinations of each source, and then the sources that have
// the same destinations.
func (r *denyReason) lines() []string {
	type group struct {
		ports    string
		from, to []string
	}
	var bySource, all []group
	for _, d := range r.pairs {
		ports := d.ports.String()
		i := slices.IndexFunc(bySource, func(g group) bool { return g.from[0] == d.from && g.ports == ports })
		if i < 0 {
			i = len(bySource)
			bySource = append(bySource, group{ports: ports, from: []string{d.from}})
		}
		bySource[i].to = append(bySource[i].to, d.to)
	}
	for _, g := range bySource {
		i := slices.IndexFunc(all, func(known group) bool { return known.ports == g.ports && slices.Equal(known.to, g.to) })
		if i < 0 {
			all = append(all, g)
			continue
		}
		all[i].from = append(all[i].from, g.from...)
	}
	lines := make([]string, len(all))
	for i, g := range all {
		lines[i] = fmt.Sprintf("%s from %s to %s", g.ports, output.Abbreviate(g.from), output.Abbreviate(g.to))
	}
	return lines
}

// printWrapped word-wraps text at width, and starts each line with indent.
func printWrapped(w io.Writer, indent, text string, width int) {
	line := indent
	for _, word := range strings.Fields(text) {
		if len(line) > len(indent) && len(line)+len(word) > width {
			fmt.Fprintln(w, strings.TrimRight(line, " "))
			line = indent + "    "
		}
		line += word + " "
	}
	fmt.Fprintln(w, strings.TrimRight(line, " "))
}
