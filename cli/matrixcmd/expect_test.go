package matrixcmd

import (
	"strings"
	"testing"
)

func TestExpectFileParseErrorsIncludeLineAndCause(t *testing.T) {
	for text, want := range map[string]string{
		"a b 80/TCP\n":                     `t:1: "a b 80/TCP" is not FROM TO PORT allow|deny`,
		"\n# c\na b 80 maybe\n":            `t:3: "maybe" is not allow or deny`,
		"a b 80/XCP deny\n":                `t:1: read port "80/XCP"`,
		`[{"from":"a","to":"b","port":1}]`: `t: cell a b 1/: "" is not allow or deny`,
		"[{]":                              "t:1: invalid character",
		`[{"port":"80"}]`:                  "t:1: port: a string is not valid here",
		"[7]":                              "t:1: is a number, want cells",
		"80/TCP\nfrom \\ to  a\n":          `t:1: "80/TCP" is not`,
	} {
		if _, err := parseExpectation("t", []byte(text)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}
