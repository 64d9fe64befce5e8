package main

import (
	"context"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// goTest describes the tests that a stage runs in one module. It selects packages, files, directives and name
// patterns, so that a new test runs without being listed.
type goTest struct {
	module string // the module's directory; empty for the root module
	tag    string // build tag, if any
	// packages lists directories relative to the module. An entry that ends in /... includes its subdirectories.
	packages []string
	// exceptPackages lists directories to leave out, in the same form.
	exceptPackages []string
	// onlyFiles and exceptFiles are optional patterns for the base names of test files.
	onlyFiles, exceptFiles string
	// onlyDirective and exceptDirective optionally select tests by a comment above them, such as //kith:quick.
	onlyDirective, exceptDirective string
	// onlyNames and exceptNames optionally select tests by their names.
	onlyNames, exceptNames *regexp.Regexp
	// onlyTests lists the tests that the user has asked for, if any.
	onlyTests []string
	// race runs only the packages with concurrency, with the race detector.
	race  bool
	flags []string
}

// compiles reports whether go test compiles f into one of g's test binaries.
func (g goTest) compiles(f testFile) bool {
	hasTag := f.tag == "" || f.tag == g.tag
	return f.module == g.module && hasTag && f.isInPackages(g.packages) && !f.isInPackages(g.exceptPackages)
}

func (f testFile) isInPackages(patterns []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		dir, recursive := strings.CutSuffix(pattern, "/...")
		isBelow := recursive && strings.HasPrefix(f.pkg, dir+"/")
		return f.pkg == dir || isBelow
	})
}

// runs reports whether g runs a test of f.
func (g goTest) runs(f testFile, test string) bool {
	matches := func(pattern string) bool {
		ok, err := path.Match(pattern, path.Base(f.name))
		return ok && err == nil
	}
	switch {
	case !g.compiles(f), matches(g.exceptFiles), f.hasDirective(test, g.exceptDirective):
		return false
	case g.onlyFiles != "" && !matches(g.onlyFiles):
		return false
	case g.onlyDirective != "" && !f.hasDirective(test, g.onlyDirective):
		return false
	case g.onlyNames != nil && !g.onlyNames.MatchString(test):
		return false
	case g.exceptNames != nil && g.exceptNames.MatchString(test):
		return false
	}
	return len(g.onlyTests) == 0 || slices.Contains(g.onlyTests, test)
}

// partition returns the tests that g runs, the other tests in its binaries, and the packages in which it runs a test.
func (g goTest) partition(files []testFile) (selected, skipped, packages []string) {
	for _, f := range files {
		for _, test := range f.tests {
			if g.runs(f, test) {
				selected, packages = append(selected, test), append(packages, f.pkg)
			} else if g.compiles(f) {
				skipped = append(skipped, test)
			}
		}
	}
	slices.Sort(packages)
	return selected, skipped, slices.Compact(packages)
}

// commandLine returns the go test command without its packages, and the packages in which g selects a test. vet is
// disabled, because the lint stage already analyzes every dependency.
func (g goTest) commandLine(files []testFile) (args, packages []string) {
	selected, skipped, packages := g.partition(files)
	args = append([]string{"go", "test", "-vet=off", "-tags=" + g.tag}, g.flags...)
	if len(g.onlyTests) > 0 {
		args = append(args, "-v") // shows whether the test has skipped itself
	}
	if g.onlyFiles != "" || g.onlyDirective != "" || g.onlyNames != nil || len(g.onlyTests) > 0 {
		args = append(args, "-run", "^("+strings.Join(selected, "|")+")$")
	} else if len(skipped) > 0 {
		// -skip applies to every package, so it must not name a test that another package also declares.
		skipped = slices.DeleteFunc(skipped, func(name string) bool { return slices.Contains(selected, name) })
		args = append(args, "-skip", "^("+strings.Join(skipped, "|")+")$")
	}
	return args, packages
}

func (r runner) runGoTest(ctx context.Context, g goTest) error {
	files, err := findTestFiles(os.DirFS(r.root))
	if err != nil {
		return err
	}
	args, packages := g.commandLine(files)
	if len(packages) == 0 {
		return fmt.Errorf("found no tests in %s", strings.Join(g.packages, " "))
	}
	if g.race {
		return r.runWithRaceDetector(ctx, args, packages)
	}
	return r.run(ctx, command{dir: g.module, args: slices.Concat(args, packages)})
}
