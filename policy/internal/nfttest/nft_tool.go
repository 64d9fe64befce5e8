//go:build kernel

package nfttest

import (
	"bytes"
	"cmp"
	"os"
	"os/exec"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/internal/kithtest"
)

// RequireNft returns the nft binary to use. If the environment variable KITH_NFT is "absent", the test is skipped. Any
// other value names the binary. The override exists because nft 1.0.6 cannot load Kith's printed rules.
func RequireNft(t testing.TB) string {
	t.Helper()
	program := cmp.Or(os.Getenv("KITH_NFT"), "nft")
	if program == "absent" {
		t.Skip("NOT CHECKED here: the test needs the nft tool, and KITH_NFT is absent")
	}
	return program
}

// RunNft runs the binary from [RequireNft] in a network namespace, and returns its output.
func RunNft(t testing.TB, ns netns.NsHandle, stdin string, args ...string) string {
	t.Helper()
	return RunNftBinary(t, RequireNft(t), ns, stdin, args...)
}

// RunNftBinary runs the given nft binary in a namespace, and returns its output.
func RunNftBinary(t testing.TB, program string, ns netns.NsHandle, stdin string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("find the nft tool (apt-get install nftables): %v", err)
	}
	var out, errs bytes.Buffer
	kithtest.InNamespace(t, ns, func() {
		cmd := exec.Command(path, args...)
		cmd.Stdin = strings.NewReader(stdin)
		cmd.Stdout, cmd.Stderr = &out, &errs
		err = cmd.Run()
	})
	if err != nil {
		t.Fatalf("nft %s: %v\n%s", strings.Join(args, " "), err, errs.String())
	}
	return out.String()
}

// ListAndReload returns the output of "nft list ruleset", after checking that it loads into a new namespace and lists
// identically there.
func ListAndReload(t testing.TB, ns netns.NsHandle) string {
	t.Helper()
	listing := RunNft(t, ns, "", "--stateless", "list", "ruleset")
	// The host's nft must be able to list the table too, whatever KITH_NFT selects.
	RunNftBinary(t, "nft", ns, "", "list", "ruleset")
	again := kithtest.NewNamespace(t)
	RunNft(t, again, listing, "-f", "-")
	if diff := gocmp.Diff(listing, RunNft(t, again, "", "--stateless", "list", "ruleset")); diff != "" {
		t.Errorf("the listing changed after reloading it (-first +second):\n%s", diff)
	}
	return listing
}
