package nfttest

import (
	"testing"
)

// tableWith returns a ruleset whose only chain has a rule for each letter.
func tableWith(rules string) string {
	text := "table inet kith {\n\tchain c {\n"
	for _, rule := range rules {
		text += "\t\t" + string(rule) + "\n"
	}
	return text + "\t}\n}\n"
}

func TestDifferenceKeepsEveryRuleAndItsPosition(t *testing.T) {
	base := tableWith("abac")
	for _, rules := range []string{"abac", "Xabac", "aXbac", "abaXc", "abacX", "aXbYac", "aabac", "baac", "abc", "abXc", ""} {
		want := tableWith(rules)
		if got := Expand(base, Difference(base, want)); got != want {
			t.Errorf("got:\n%swant:\n%s", got, want)
		}
	}
}

func TestNewFixedRuleLeavesDifferenceUnchanged(t *testing.T) {
	want := Difference(tableWith("abc"), tableWith("XabYcZ"))
	for base, rules := range map[string]string{"nabc": "XnabYcZ", "anbc": "XanbYcZ", "abnc": "XabYncZ", "abcn": "XabYcnZ"} {
		if got := Difference(tableWith(base), tableWith(rules)); got != want {
			t.Errorf("%s: got:\n%swant:\n%s", rules, got, want)
		}
	}
}
