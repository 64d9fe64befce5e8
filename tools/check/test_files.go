package main

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// testFile is a Go file that declares tests.
type testFile struct {
	name   string // relative to the repository's root
	module string // the directory of the file's module; empty for the root module
	pkg    string // relative to the module, as the go command takes it: "." or "./policy/nft"
	tag    string // the build constraint, if any
	tests  []string
	// directives has the //kith:NAME comments directly above each test.
	directives map[string][]string
}

func (f testFile) hasDirective(test, name string) bool {
	return slices.Contains(f.directives[test], "//kith:"+name)
}

var (
	testDeclaration = regexp.MustCompile(`(?m)^((?://kith:\w+\n)*)func ((?:Test|Fuzz|Example)\w*)\(`)
	buildConstraint = regexp.MustCompile(`(?m)^//go:build (.*)$`)
)

// findTestFiles returns the test files of all modules in the repository.
func findTestFiles(repository fs.FS) (files []testFile, err error) {
	err = fs.WalkDir(repository, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == "build" || isIgnoredByGo(name)):
			return fs.SkipDir
		case !strings.HasSuffix(name, "_test.go") || isIgnoredByGo(name):
			return nil
		}
		source, err := fs.ReadFile(repository, name)
		f := testFile{name: name, directives: map[string][]string{}}
		f.module, f.pkg = locatePackage(repository, path.Dir(name))
		if m := buildConstraint.FindSubmatch(source); m != nil {
			f.tag = string(m[1])
		}
		for _, m := range testDeclaration.FindAllSubmatch(source, -1) {
			if test := string(m[2]); test != "TestMain" {
				f.tests = append(f.tests, test)
				f.directives[test] = strings.Fields(string(m[1]))
			}
		}
		if len(f.tests) > 0 {
			files = append(files, f)
		}
		return err
	})
	return files, err
}

// isIgnoredByGo reports whether the go command skips a file or directory, such as an editor's lock file.
func isIgnoredByGo(name string) bool {
	base := path.Base(name)
	return name != "." && (base[0] == '.' || base[0] == '_' || base == "testdata")
}

// locatePackage splits a package's directory into the directory of its module and the path within that module.
func locatePackage(repository fs.FS, dir string) (module, pkg string) {
	for module = dir; module != "."; module = path.Dir(module) {
		if _, err := fs.Stat(repository, path.Join(module, "go.mod")); err == nil {
			return module, "." + strings.TrimPrefix(dir, module)
		}
	}
	return "", "./" + dir
}
