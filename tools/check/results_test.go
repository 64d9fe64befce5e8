package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestStageListShowsMostRecentPass(t *testing.T) {
	root := t.TempDir()
	for i, record := range []struct{ commit, text string }{
		{"aaaaaaaaaa", "passed 1s"}, {"cccccccccc", "passed 2s"}, {"bbbbbbbbbb", "passed 1m30s"},
		{"dddddddddd", "FAILED 4s"}, {"eeeeeeeeee", "pas"},
	} {
		path, written := (&resultStore{root, record.commit}).path("guest:full"), time.Unix(int64(1000+i), 0)
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(record.text), 0o644), os.Chtimes(path, written, written))
		if err != nil {
			t.Fatal(err)
		}
	}
	var out strings.Builder
	listStages(&out, root, []stage{{name: "guest:full", description: "long"}, {name: "guest", description: "short"}})
	const want = "guest:full           bbbbbbbb    1m30s  long\n" +
		"guest                no recorded pass   short\n"
	if got := out.String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
