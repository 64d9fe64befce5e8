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

func TestCorrectionExplainsOnlyItsDifferencesAndReleases(t *testing.T) {
	for _, tt := range []struct {
		name, wrongResult string
		release           release
		code              int
		wantError         bool
	}{
		{"the corrected release", "wrong", v030, 1, false},
		{"an earlier release", "wrong", v020, 1, false},
		{"a release that was right", "wrong", v010, 1, true},
		{"a later release", "wrong", v040, 1, true},
		{"another difference", "wrong", v020, 2, true},
		{"an outdated correction", "wrong", v030, 0, true},
		{"no wrong result", "", v030, 1, true},
	} {
		in := invocation{corrections: []correction{{since: v020, until: v030, wrongResult: tt.wrongResult, differences: []string{"exit 0 became 1"}}}}
		err := in.checkDifferences(tt.release, differences("", result{}, result{code: tt.code}))
		if (err != nil) != tt.wantError {
			t.Errorf("%s: got error %v, want one: %t", tt.name, err, tt.wantError)
		}
	}
}
