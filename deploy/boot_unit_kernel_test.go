//go:build kernel

package deploy

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

//go:embed kith-boot.service
var bootUnit string

// TestBootUnitCheckNeedsAnNftThatReadsItsDirectory runs the unit's command on a node without saved rules. The confined
// nft lacks access to the directory, as under SELinux.
func TestBootUnitCheckNeedsAnNftThatReadsItsDirectory(t *testing.T) {
	_, script, _ := strings.Cut(bootUnit, "ExecStart=/bin/sh -ec '")
	script, _, _ = strings.Cut(script, "'")
	for nftPrefix, want := range map[string]bool{"": true, "setpriv --reuid=65534": false} {
		dir, bin := t.TempDir(), t.TempDir()
		wrapper := fmt.Sprintf("#!/bin/sh\nPATH='%s' exec %s nft \"$@\"\n", os.Getenv("PATH"), nftPrefix)
		if err := errors.Join(os.Chmod(dir, 0o700), os.WriteFile(bin+"/nft", []byte(wrapper), 0o755)); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-ec", "systemctl() { :; }; PATH="+bin+":$PATH;"+script)
		cmd.Dir = dir
		var out []byte
		var err error
		kithtest.InNamespace(t, kithtest.NewNamespace(t), func() { out, err = cmd.CombinedOutput() })
		if got := err == nil; got != want {
			t.Errorf("%s nft: got a passed check %t (%v, %s), want %t", nftPrefix, got, err, out, want)
		}
	}
}
