package main

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// moveInternalPackage moves a package within the copy of a release, and updates its importers. It does nothing if the
// release lacks the package.
//
// A public struct may have a field whose type is in an internal package. Moving that package breaks no program, because
// none can import it, but apidiff reports a changed type. With the same move in both trees, the types match again.
func moveInternalPackage(release, from, to string) error {
	if err := os.Rename(filepath.Join(release, from), filepath.Join(release, to)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return filepath.WalkDir(release, func(name string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".go" {
			return err
		}
		source, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		return os.WriteFile(name, bytes.ReplaceAll(source, []byte("/kith/"+from), []byte("/kith/"+to)), 0o644)
	})
}
