package nfttest

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// In a difference, these lines abbreviate lines of the same set or chain in the base ruleset.
const (
	copyThrough = "\t\t... through " // the next lines, up to and including the quoted line
	copyRest    = "\t\t...\n"        // all remaining lines
)

const objectEnd = "\t}\n"

// GoldenRuleset returns the full text of a golden ruleset in dir. The ruleset "none" is stored in none.nft, and each
// other one in NAME.delta, as its Difference from none.nft.
func GoldenRuleset(t testing.TB, dir, name string) string {
	t.Helper()
	read := func(file string) string {
		text, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	if name == "none" {
		return read("none.nft")
	}
	return Expand(read("none.nft"), read(name+".delta"))
}

// Difference returns the sets and chains of the ruleset text that differ from those of base. It quotes a line of base
// only to place an addition between two such lines. It cannot express that text lacks a whole set or chain.
func Difference(base, text string) string {
	baseObjects, changed := parseObjects(base), objects{}
	for header, lines := range parseObjects(text) {
		if baseLines, exists := baseObjects[header]; !exists || !slices.Equal(baseLines, lines) {
			changed[header] = abbreviate(baseLines, lines)
		}
	}
	return changed.String()
}

// abbreviate replaces the lines of base in lines. It replaces nothing unless lines has all of them, in order.
func abbreviate(base, lines []string) (out []string) {
	var skipped []string
	for _, line := range lines {
		if len(base) > 0 && line == base[0] {
			skipped, base = append(skipped, line), base[1:]
			if len(base) == 0 {
				out, skipped = append(out, copyRest), nil
			}
			continue
		}
		// Expand stops at the first match, so a repeated line is quoted each time.
		for _, s := range skipped {
			if s == skipped[len(skipped)-1] {
				out = append(out, quote(s))
			}
		}
		out, skipped = append(out, line), nil
	}
	if len(base) > 0 {
		return lines
	}
	return out
}

func quote(line string) string { return copyThrough + strings.TrimLeft(line, "\t") }

// Expand is the inverse of Difference. A quotation that base lacks stays in the result, where nft rejects it.
func Expand(base, difference string) string {
	all := parseObjects(base)
	for header, lines := range parseObjects(difference) {
		var out []string
		rest := all[header]
		for _, line := range lines {
			quoted := slices.IndexFunc(rest, func(s string) bool { return quote(s) == line })
			switch {
			case line == copyRest:
				out, rest = append(out, rest...), nil
			case quoted >= 0:
				out, rest = append(out, rest[:quoted+1]...), rest[quoted+1:]
			default:
				out = append(out, line)
			}
		}
		all[header] = out
	}
	tableHeader, _, _ := strings.Cut(base, "\n")
	return tableHeader + "\n" + all.String() + "}\n"
}

// objects maps the first line of each set, map and chain to the lines of its body.
type objects map[string][]string

func parseObjects(text string) objects {
	all, header := objects{}, ""
	for line := range strings.Lines(text) {
		switch {
		case strings.HasPrefix(line, "\t\t"):
			all[header] = append(all[header], line)
		case strings.HasPrefix(line, "\t") && line != objectEnd:
			header = line
			all[header] = nil
		}
	}
	return all
}

// String uses the order of ruleset.Ruleset.String: sets and maps by name, and then chains by name.
func (o objects) String() string {
	byName := func(a, b string) int { return cmp.Compare(strings.Fields(a)[1], strings.Fields(b)[1]) }
	var sets, chains strings.Builder
	for _, header := range slices.SortedFunc(maps.Keys(o), byName) {
		section := &sets
		if strings.HasPrefix(header, "\tchain ") {
			section = &chains
		}
		section.WriteString(header + strings.Join(o[header], "") + objectEnd)
	}
	return sets.String() + chains.String()
}
