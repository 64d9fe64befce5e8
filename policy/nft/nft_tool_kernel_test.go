//go:build kernel

package nft

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/kithnet/kith/kithtest"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netns"
)

// runNft runs the nft tool in a namespace, and returns its output. KITH_NFT=absent skips the test. Any other value
// names the binary to use, because new kernels reject what nft 1.0.6 generates from Kith's printed rules.
func runNft(t testing.TB, ns netns.NsHandle, stdin string, args ...string) string {
	t.Helper()
	if os.Getenv("KITH_NFT") == "absent" {
		t.Skip("NOT CHECKED here: what needs the nft tool, which this machine is to do without")
	}
	program := os.Getenv("KITH_NFT")
	if program == "" {
		program = "nft"
	}
	return runInNamespace(t, program, ns, stdin, args...)
}

func runInNamespace(t testing.TB, program string, ns netns.NsHandle, stdin string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath(program)
	must(t, "find the nft tool (apt-get install nftables)", err)
	var out, errs bytes.Buffer
	kithtest.Inside(t, ns, func() {
		cmd := exec.Command(path, args...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
		err = cmd.Run()
	})
	if err != nil {
		t.Fatalf("nft %s: %v\n%s", strings.Join(args, " "), err, errs.String())
	}
	return out.String()
}

func TestNftToolListsAndReloadsTable(t *testing.T) {
	ns, other := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
	table, copied := openTable(t, ns, withoutOwner()), openTable(t, other, withoutOwner())
	want := fullRuleset()
	reconcileTable(t, table, want)
	printed := runNft(t, ns, "", "--stateless", "list", "ruleset")
	// the host's nft must be able to list it too, whatever KITH_NFT selects
	runInNamespace(t, "nft", ns, "", "list", "ruleset")
	runNft(t, other, printed, "-f", "-")
	if diff := cmp.Diff(printed, runNft(t, other, "", "--stateless", "list", "ruleset")); diff != "" {
		t.Errorf("the listing changed after reloading it (-first +second):\n%s", diff)
	}
	checkKernelRuleset(t, copied, want)
	if t.Failed() || testing.Verbose() {
		t.Log(printed)
	}
}
