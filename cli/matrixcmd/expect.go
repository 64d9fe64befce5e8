package matrixcmd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/big"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/matrix"
)

// expectation is a parsed --expect file. The last line that matches a cell gives the cell's expected verdict.
type expectation struct {
	file         string
	lines        []*expectedLine
	pairLines    map[[2]string][]*expectedLine // the lines without a wildcard in from and to, by those fields
	patternLines []*expectedLine               // all other lines
	portSets     map[string]*big.Int           // the bit set for each port or port pattern, which newComparison fills
	ports        Ports                         // all ports that appear in the file
}

type expectedLine struct {
	number  int
	fields  [4]string // from, to, port and family
	isUsed  bool      // whether the line has matched a cell
	verdict string
	index   int      // in expectation.lines
	ports   *big.Int // an entry of expectation.portSets
}

func readExpectation(file string) (*expectation, error) {
	data, err := input.ReadFile(file, input.MaxExpectations)
	if err != nil {
		return nil, fmt.Errorf("read expectation: %w", err)
	}
	return parseExpectation(file, data)
}

func parseExpectation(file string, data []byte) (*expectation, error) {
	e := &expectation{file: file, pairLines: map[[2]string][]*expectedLine{}, portSets: map[string]*big.Int{}}
	parse := e.parseLines
	if begin := bytes.TrimSpace(data); len(begin) > 0 && (begin[0] == '[' || begin[0] == '{') {
		parse = e.parseJSON
	}
	if err := parse(data); err != nil {
		return nil, err
	}
	slices.SortFunc(e.ports, matrix.Port.Compare)
	return e, nil
}

// parseLines parses lines of the form "FROM TO PORT allow|deny", optionally followed by IPv4 or IPv6.
func (e *expectation) parseLines(data []byte) error {
	number := 0
	for text := range strings.Lines(string(data)) {
		number++
		text, _, _ = strings.Cut(text, "#")
		fields := strings.Fields(text)
		if len(fields) == 0 {
			continue
		}
		if len(fields) == 4 {
			fields = append(fields, "*")
		}
		if len(fields) != 5 {
			return fmt.Errorf("%s:%d: %q is not FROM TO PORT allow|deny, as -o list writes it", e.file, number, strings.TrimSpace(text))
		}
		if err := e.add(number, [4]string{fields[0], fields[1], fields[2], fields[4]}, fields[3]); err != nil {
			return err
		}
	}
	return nil
}

// parseJSON parses the output of -o json: either a list of cells or a sequence of cell objects.
func (e *expectation) parseJSON(data []byte) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	for {
		var raw json.RawMessage
		err := dec.Decode(&raw)
		if errors.Is(err, io.EOF) {
			return nil
		}
		offset := dec.InputOffset()
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			offset = min(syntax.Offset-1, int64(len(data)))
		}
		number := 1 + bytes.Count(data[:max(offset, 0)], []byte("\n"))
		if err != nil {
			return fmt.Errorf("%s:%d: %w", e.file, number, err)
		}
		var cells []jsonCell
		if raw[0] != '[' {
			raw = slices.Concat([]byte("["), raw, []byte("]"))
		}
		if err := json.Unmarshal(raw, &cells); err != nil {
			return fmt.Errorf("%s:%d: %s", e.file, number, describeCellError(err))
		}
		for _, c := range cells {
			family := cmp.Or(c.Family, "*")
			// JSON cells have no line number, so errors identify them by their content.
			if err := e.add(0, [4]string{c.From, c.To, fmt.Sprintf("%d/%s", c.Port, c.Protocol), family}, c.Verdict); err != nil {
				return err
			}
		}
	}
}

// describeCellError describes a JSON decoding error without mentioning Go types.
func describeCellError(err error) string {
	var typeErr *json.UnmarshalTypeError
	if !errors.As(err, &typeErr) {
		return err.Error()
	}
	// Since Go 1.27, the path starts with the cell's index in the array.
	field := strings.TrimLeft(typeErr.Field, "0123456789.")
	if field == "" {
		return fmt.Sprintf("is a %s, want cells as -o json writes them", typeErr.Value)
	}
	return fmt.Sprintf("%s: a %s is not valid here", field, typeErr.Value)
}

func (e *expectation) add(number int, where [4]string, verdict string) error {
	l := &expectedLine{index: len(e.lines), number: number, fields: where, verdict: verdict}
	if len(strings.Fields(strings.Join(where[:3], " "))) != 3 {
		return fmt.Errorf("%s: from, to and port are required and cannot contain spaces", e.position(l))
	}
	if verdict != "allow" && verdict != "deny" {
		return fmt.Errorf("%s: %q is not allow or deny", e.position(l), verdict)
	}
	if !strings.Contains(where[2], "*") {
		p, err := matrix.ParsePort(where[2])
		if err != nil {
			return fmt.Errorf("%s: %w", e.position(l), err)
		}
		where[2] = p.String()
		if e.portSets[where[portField]] == nil {
			e.ports = append(e.ports, p)
		}
	}
	if e.portSets[where[portField]] == nil {
		e.portSets[where[portField]] = new(big.Int)
	}
	l.ports = e.portSets[where[portField]]
	if strings.Contains(where[fromField]+where[toField], "*") {
		e.patternLines = append(e.patternLines, l)
	} else {
		pair := [2]string{where[fromField], where[toField]}
		e.pairLines[pair] = append(e.pairLines[pair], l)
	}
	e.lines = append(e.lines, l)
	return nil
}

// position returns the location of l in the file, for messages.
func (e *expectation) position(l *expectedLine) string {
	if l.number == 0 {
		return fmt.Sprintf("%s: cell %s", e.file, strings.TrimSuffix(strings.Join(l.fields[:], " "), " *"))
	}
	return fmt.Sprintf("%s:%d", e.file, l.number)
}

func (l expectedLine) matchesVerdict(c matrix.Cell) bool {
	return l.verdict == output.Verdict(c.Allowed).String()
}

// matchesFamily reports whether the line applies to a cell with the given Family.
func (l expectedLine) matchesFamily(family string) bool {
	return l.fields[familyField] == "*" || names.Glob(l.fields[familyField])(family)
}

// printExpectationDiff prints the cells whose verdict differs from the expectation, and reports whether there are any.
// A line of the file that matches no cell also counts as a difference, unless flags selected only part of the matrix.
func (p Printer) printExpectationDiff(f Query, q resolvedQuery, e *expectation, x extension) (different bool, err error) {
	compared, differ := newComparison(e, q, x), 0
	differences := func(yield func(jsonCell, string) bool) {
		for each, l := range compared.differences {
			out, where := newCell(each, q.omittedKinds), e.file+" has no line for it"
			out.Expected = "none"
			if l != nil {
				out.Expected, where = l.verdict, e.position(l)
			}
			if differ++; !yield(out, where) {
				return
			}
		}
		unused := slices.DeleteFunc(slices.Clone(e.lines), func(l *expectedLine) bool { return l.isUsed })
		if len(unused) > 0 && len(f.From)+len(f.To)+len(f.Ports) > 0 {
			fmt.Fprintf(p.Notes, "note: lines of %s that were not compared, because they match no selected cell: %d\n", e.file, len(unused))
			return
		}
		for _, l := range unused {
			if differ++; !yield(l.expectedCell(), e.position(l)) {
				return
			}
		}
	}
	if err := p.printDifferences(differences); err != nil {
		return false, err
	}
	switch {
	case compared.cellCount == 0:
		return false, fmt.Errorf("there is no cell to compare with %s: the ends have no address family in common", e.file)
	case !p.Format.Structured():
		if _, err := fmt.Fprintf(p.Out, "%d cells, %d differ from %s\n", compared.cellCount, differ, e.file); err != nil {
			return false, fmt.Errorf("write: %w", err)
		}
	}
	return differ > 0, nil
}

// printDifferences prints each difference as it is found, because there can be very many.
func (p Printer) printDifferences(all iter.Seq2[jsonCell, string]) error {
	if p.Format.Structured() {
		return writeCells(p.Out, p.Format, func(yield func(jsonCell) bool) {
			for each := range all {
				if !yield(each) {
					return
				}
			}
		})
	}
	return output.Buffered(p.Out, func(w io.Writer) error {
		for each, where := range all {
			printDifference(w, each, where)
		}
		return nil
	})
}

// expectedCell returns the cell that the line expects.
func (l expectedLine) expectedCell() jsonCell {
	out := jsonCell{From: l.fields[fromField], To: l.fields[toField], Expected: l.verdict}
	if p, err := matrix.ParsePort(l.fields[portField]); err == nil {
		out.Port, out.Protocol = p.Number, p.Protocol.String()
	}
	return out
}

func printDifference(w io.Writer, c jsonCell, where string) {
	fmt.Fprintf(w, "%s → %s", c.From, c.To)
	if c.Protocol != "" {
		fmt.Fprintf(w, " %d/%s", c.Port, c.Protocol)
	}
	switch {
	case c.Verdict == "":
		fmt.Fprintf(w, ": expected %s, but there is no such cell (%s)\n", c.Expected, where)
		return
	case c.Expected == "none":
		fmt.Fprintf(w, ": is %s, nothing expected (%s)\n", c.Verdict, where)
	default:
		fmt.Fprintf(w, ": is %s, expected %s (%s)\n", c.Verdict, c.Expected, where)
	}
	for _, d := range []*jsonDecision{c.Egress, c.Ingress} {
		fmt.Fprintf(w, "    %s\n", d.Reason)
	}
}
