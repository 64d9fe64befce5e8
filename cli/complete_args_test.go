package cli

import (
	"strings"
	"testing"
)

// TestShellCompletionOffersExpectedCandidates checks the completions for partial command lines, and that every shell
// has a script.
func TestShellCompletionOffersExpectedCandidates(t *testing.T) {
	kubeconfig := startShopCluster(t)
	for _, tt := range []struct{ args, want string }{
		{"sta", "status\t"},
		{"policy check --from s", "shop/\nsts/\nsvc/\n:6\n"},
		{"policy matrix --to shop/a", "shop/api\n:4\n"},
		{"policy matrix -n ", "den\nshop\n:4\n"},
		{"policy matrix -o ", "table\nlist\njson\nyaml\n:4\n"},
		{"why de", "den/\ndeploy/\n:6\n"},
		{"why -n shop a", "api\n:4\n"},
		{"why -n den thief shop/a", "shop/api\n:4\n"},
		{"why den/thief shop/a", "shop/api\n:4\n"},
		{"why den/thief shop/api ", ":4\n"},
		{"mesh accept ", "n-1\n:4\n"},
		{"mesh accept n-1 ", ":4\n"},
		{"status --context ", "c\n:4\n"},
		{"completion ", "bash\nzsh\n"},
	} {
		args := append([]string{"__complete", "--kubeconfig", kubeconfig}, strings.Split(tt.args, " ")...)
		if _, stdout, stderr := runKith(t, args...); !strings.HasPrefix(stdout, tt.want) {
			t.Errorf("%q: got %q, want %q\n%s", tt.args, stdout, tt.want, stderr)
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish", "powershell", "kubectl"} {
		if code, stdout, _ := runKith(t, "completion", shell); code != exitReady || !strings.Contains(stdout, "__complete") {
			t.Errorf("%s: code %d\n%s", shell, code, stdout)
		}
	}
}
