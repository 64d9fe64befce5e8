package main

import (
	"strings"
	"testing"
)

func TestOnlyChangesThatBreakScriptsAreDifferences(t *testing.T) {
	for _, tt := range []struct{ format, before, now, want string }{
		{"json", `{"a": 1, "reason": "x"}`, `{"b": 2, "a": 1, "reason": "y"}`, ""},
		{"json", `{"a": 1, "reason": "x"}`, `{"a": "1"}`, "$.a $.reason"},
		{"json", `[{"a": [1]}, {"a": [2]}]`, `[{"a": [1, 2]}, {"a": [3]}]`, "$[].a $[].a[]"},
		{"json", `{} {}`, `[{}, {}]`, "$"},
		{"json", `{}`, "{}\nnote", "$"},
		{"yaml", "# old\na: 1 # old\n", "a: 1\n\n# new\n", ""},
		{"yaml", "a: 1\n", "a: 1\nb: 2\n", "lines"},
		{"list", "a b\n", "a b\n# note\n", "lines"},
		{"", "a table", "another table", ""},
	} {
		var names []string
		for _, d := range differences(tt.format, result{stdout: tt.before}, result{stdout: tt.now}) {
			names = append(names, d.name)
		}
		if got := strings.Join(names, " "); got != tt.want {
			t.Errorf("%q to %q: got %q, want %q", tt.before, tt.now, got, tt.want)
		}
	}
}

func TestDeliberateChangeExplainsOnlyItsDifferences(t *testing.T) {
	for _, tt := range []struct {
		name, subject, gain string
		code                int
		wantError           bool
	}{
		{"the declared difference", "kith a", "gain", 1, false},
		{"another command", "kith b", "gain", 1, true},
		{"another difference", "kith a", "gain", 2, true},
		{"an outdated declaration", "kith a", "gain", 0, true},
		{"no gain", "kith a", "", 1, true},
	} {
		found := map[string][]difference{tt.subject: differences("", result{}, result{code: tt.code})}
		err := checkDifferences(found, []deliberateChange{{subject: "kith a", differences: []string{"exit 0 became 1"}, gain: tt.gain}})
		if (err != nil) != tt.wantError {
			t.Errorf("%s: got error %v, want one: %t", tt.name, err, tt.wantError)
		}
	}
}
