package main

import (
	"fmt"
	"path/filepath"
)

// release is the commit of v0.9.0, with which the checkout is compared.
const release = "426e4e5e"

// exportRelease writes the release's files from the Git history of root to dir.
func exportRelease(root, dir string) error {
	archive := filepath.Join(dir, "source.tar")
	if _, err := runCommand(root, "git", "archive", "-o", archive, release); err != nil {
		return fmt.Errorf("read release %s (in a shallow clone, run git fetch --unshallow): %w", release, err)
	}
	_, err := runCommand(dir, "tar", "-xf", archive)
	return err
}

func buildCLI(source, out string) error {
	_, err := runCommand(source, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", out, "./cmd/kith")
	return err
}
