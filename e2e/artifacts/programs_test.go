package artifacts

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSourceEditNeedsExactlyOneMatch(t *testing.T) {
	for text, want := range map[string]string{"a old b": "a new b", "a b": "", "old old": ""} {
		path := filepath.Join(t.TempDir(), "main.go")
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		err := sourceEdit{file: "main.go", old: "old", new: "new"}.apply(filepath.Dir(path))
		got, _ := os.ReadFile(path)
		if (err != nil) != (want == "") || err == nil && string(got) != want {
			t.Errorf("edit %q: got %q and error %v, want %q, or an error if that is empty", text, got, err, want)
		}
	}
}
