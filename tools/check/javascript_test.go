package main

import (
	"slices"
	"testing"
	"testing/fstest"
)

func TestOnlyListedAndVendoredJavaScriptIsUnchecked(t *testing.T) {
	want := []string{"cli/ui/page/new.js", "docs/app.js", "tools/script.mjs"}
	repository := fstest.MapFS{"cli/ui/page/app.js": {}, "cli/ui/page/vendor/preact.js": {}, "build/output.js": {}, "main.go": {}}
	for _, name := range want {
		repository[name] = &fstest.MapFile{}
	}
	if got, err := checkedJavaScriptFiles(repository); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
}
