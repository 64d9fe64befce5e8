// Command runc-clamp wraps runc on hosts that lack CAP_SYS_RESOURCE.
//
// It edits the OCI process spec (the bundle's config.json for create and run, the --process file for exec) to remove
// what this process cannot grant: that capability, rlimits above its own hard limits, and an oom_score_adj below its
// own. It then execs the runc in its own directory.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

func main() {
	fmt.Fprintln(os.Stderr, "runc-clamp:", run(os.Args[1:]))
	os.Exit(1)
}

// run clamps the process spec and execs runc. It returns only on failure.
func run(args []string) error {
	if err := clampProcess(args); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	runc := filepath.Join(filepath.Dir(self), "runc")
	return fmt.Errorf("exec %s: %w", runc, unix.Exec(runc, append([]string{runc}, args...), os.Environ()))
}
