package main

import (
	"slices"
	"testing"
	"testing/fstest"
)

func TestRaceDetectorRunsOnlyForConcurrentPackages(t *testing.T) {
	repository := fstest.MapFS{}
	var all, want []string
	for _, tt := range []struct {
		dir, file, source string
		want              bool
	}{
		{"statement", "a.go", "\tgo serve()\n", true},
		{"group", "a.go", "\tworkers.Go(serve)\n", true},
		{"mutex", "a.go", "import \"sync\"\n", true},
		{"atomic", "a.go", "\t\"sync/atomic\"\n", true},
		{"context", "a.go", "// Requests go to the server.\nimport \"context\"\n", false},
		{"test", "a_test.go", "\tgo serve()\n", false},
		{"client", "a.go", "\tgo serve()\n", true},
		{"cli", "a.go", "\tgo serve()\n", false},
		{"cli/install", "a.go", "\tgo serve()\n", false},
		{"cli/trial", "a.go", "\tgo serve()\n", true},
		{"cli/ui/uibackend", "a.go", "\tgo serve()\n", true},
	} {
		repository[tt.dir+"/"+tt.file] = &fstest.MapFile{Data: []byte(tt.source)}
		all = append(all, "./"+tt.dir)
		if tt.want {
			want = append(want, "./"+tt.dir)
		}
	}
	if got, err := concurrentPackages(repository, all); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q and error %v, want %q", got, err, want)
	}
}
