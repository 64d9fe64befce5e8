//go:build e2e

package kind_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/kind"
)

// runQuickStart runs the commands of the README's quick start on an existing cluster. Where a shell comment in the
// README gives a command's expected result, it checks that result.
func runQuickStart(t *testing.T, cluster *kind.Cluster, root string) {
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(readme), "\n## Quick start\n")
	section, _, _ = strings.Cut(section, "\n## ")
	doneByHarness := regexp.MustCompile(`^(git clone|kind create|kind delete|make kind-down|sudo |make test)`)
	var script strings.Builder
	promises := 0
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		for line := range strings.Lines(block[1]) {
			command, comment, _ := strings.Cut(strings.TrimSpace(line), " # ")
			text, prints := strings.CutPrefix(comment, `prints "`)
			switch {
			case doneByHarness.MatchString(command):
			case strings.TrimSpace(command) == "make kind":
				// Shell presents the private engine as the user's, so make kind finds the cluster and installs Kith.
				fmt.Fprintln(&script, "make kind KIND_FLAGS=-name="+cluster.Name)
			case prints:
				promises++
				fmt.Fprintf(&script, "test \"$(%s)\" = \"%s\n", command, text)
			case comment == "times out":
				promises++
				// Exit code 143 means that timeout(1) ended the command with SIGTERM. A crash or a refused connection
				// gives another code.
				fmt.Fprintf(&script, "code=0; %s || code=$?; test $code = 143\n", command)
			case strings.HasSuffix(command, "kith test"):
				// Raise the timeouts of kith test, whose defaults assume that the cluster does not share two CPUs with
				// another one.
				fmt.Fprintln(&script, command, "--timeout=60s", basics.RequestTimeout)
			default:
				fmt.Fprintln(&script, strings.ReplaceAll(command, "--name kith", "--name "+cluster.Name))
			}
		}
	}
	if promises < 2 {
		t.Fatalf("the README's quick start has %d expected results, want an allowed and a denied request", promises)
	}
	out, err := cluster.Shell(t.Context(), root, script.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Log(out)
}
