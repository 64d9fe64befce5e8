package convert

import (
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/selection"
)

// matchesSampleLabels reports whether a selector matches the labels a=1 and b=2.
func matchesSampleLabels(s dnfSelector) bool {
	fails := func(t labelTerm) bool {
		value, has := map[string]string{"a": "1", "b": "2"}[t.key]
		positive := has && (t.values == nil || slices.Contains(t.values, value))
		return positive != (t.operator == selection.In || t.operator == selection.Exists)
	}
	return slices.ContainsFunc(s, func(terms []labelTerm) bool { return !slices.ContainsFunc(terms, fails) })
}

func sampleSelectors() map[string]bool {
	return map[string]bool{
		"": true, "all()": true, "!all()": false, `a=="1"`: true, "c != '1'": true, "! has(a)": false, "!!has(a)": true,
		"a in {'0', '1'}": true, "a not in {'1'}": false, "c not in {'1'}": true, "has == '&&'": false,
		"has(a) || has(b) && has(c)": true, "(has(a) || has(b)) && has(c)": false, "!(has(a) && has(c))": true, "!has(a) || has(c)": false,
	}
}

func TestParseSelectorAcceptsOnlySupportedSyntax(t *testing.T) {
	for text, want := range sampleSelectors() {
		if s, err := parseSelector(text); err != nil || matchesSampleLabels(s) != want {
			t.Errorf("%s: %v, %v; want %v", text, s, err, want)
		}
	}
	for _, text := range []string{"a", "a == 1", "a == '1", "(has(a)", "has(a))", "global()", "a contains 'b'", strings.Repeat("(has(a)||has(b))&&", 40) + "all()"} {
		if _, err := parseSelector(text); err == nil {
			t.Errorf("%s was accepted", text)
		}
	}
}

// FuzzSelector checks that the parser stays within its limits, and that a selector and its negation never give the same
// result.
func FuzzSelector(f *testing.F) {
	for text := range sampleSelectors() {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := parseSelector(text)
		negation, negationErr := parseSelector("!(" + text + ")")
		if len(s) > maxAlternatives || err == nil && negationErr == nil && matchesSampleLabels(s) == matchesSampleLabels(negation) {
			t.Errorf("%q: %v, negated: %v", text, s, negation)
		}
	})
}
