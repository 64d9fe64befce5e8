package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// TestHarnessPackagesIncludeEveryInstalledPackage keeps apt from running while another stage has a cluster.
func TestHarnessPackagesIncludeEveryInstalledPackage(t *testing.T) {
	list, quoted := regexp.MustCompile(`EnsurePackages\([^)]*`), regexp.MustCompile(`"([^"]+)"`)
	found := 0
	err := filepath.WalkDir("../..", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".go" {
			return err
		}
		source, err := os.ReadFile(name)
		for _, text := range list.FindAllString(string(source), -1) {
			for _, m := range quoted.FindAllStringSubmatch(text, -1) {
				if found++; !slices.Contains(harnessPackages(), m[1]) {
					t.Errorf("%s installs %s: add it to harnessPackages", name, m[1])
				}
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Errorf("got %d packages and error %v, want some packages", found, err)
	}
}
