package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseArgsValidatesVersionAndRegistry(t *testing.T) {
	for args, want := range map[string]string{
		"build -version v1.2.3":                                 "<nil>",
		"build -version v1.2.3-rc.1 -registry 127.0.0.1:5000":   "<nil>",
		"publish -registry registry.example.com/team/network":   "<nil>",
		"build -version 8b527342-dirty":                         "VERSION=8b527342-dirty",
		"build -version 1.2.3":                                  "VERSION=1.2.3",
		"publish":                                               "REGISTRY=:",
		"publish -registry team":                                "REGISTRY=team",
		"publish -registry https://registry.example.com":        "REGISTRY=https",
		"build -version v1.2.3 -registry registry.example.com/": "REGISTRY=registry",
		"push": "usage",
	} {
		if _, _, err := parseArgs(strings.Fields(args)); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", args, err, want)
		}
	}
}
