// Package repocheck tests properties of the repository as a whole: import rules, size limits, module versions, and the
// agreement of the manual with the code. It contains only tests.
package repocheck

import (
	"fmt"
	"os"
	"testing"
)

// TestMain changes to the repository's root, to which all paths in this package are relative.
func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	m.Run()
}
