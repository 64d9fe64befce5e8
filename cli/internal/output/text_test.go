package output

import (
	"os/exec"
	"testing"
)

func TestQuotedPathIsReadUnchangedByShell(t *testing.T) {
	for _, path := range []string{"a/b.yaml", "two words", "it's", "$HOME", "*", "~", "a\nb", ""} {
		if got, err := exec.Command("sh", "-c", "printf '[%s]' "+ShellQuotePath(path)).Output(); err != nil || string(got) != "["+path+"]" {
			t.Errorf("%q: the shell read %q, %v", path, got, err)
		}
	}
}
