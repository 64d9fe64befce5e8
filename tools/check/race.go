package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// concurrentSource matches source code that starts a goroutine or imports a package for synchronization.
var concurrentSource = regexp.MustCompile(`(?m)^\s*go \w|\.Go\(|[/"]sync(/\w+)?"$|/internal/task"$`)

// runWithRaceDetector runs a go test command line for packages of the root module. Unless the user has named the tests,
// it leaves out the packages without concurrency.
func (r runner) runWithRaceDetector(ctx context.Context, args, packages []string) (err error) {
	if len(r.onlyTests) == 0 {
		if packages, err = concurrentPackages(os.DirFS(r.root), packages); err != nil {
			return err
		}
	}
	if err := r.ensureProgram(ctx, gcc().name, gcc().packages...); err != nil {
		if os.Getenv("CI") == "true" {
			return err
		}
		fmt.Fprintf(r.out, "%s%v: this runs WITHOUT the race detector.\n", noticeMarker, err)
		return r.run(ctx, command{args: slices.Concat(args, packages)})
	}
	return r.run(ctx, command{args: slices.Concat(args, []string{"-race"}, packages), env: []string{"CGO_ENABLED=1"}})
}

// concurrentPackages returns the packages that are worth the race detector's cost.
func concurrentPackages(repository fs.FS, packages []string) (concurrent []string, err error) {
	for _, pkg := range packages {
		dir := path.Clean(pkg)
		if isShortLivedCommand(dir) {
			continue
		}
		found, err := hasConcurrentSource(repository, dir)
		if err != nil {
			return nil, err
		}
		if found {
			concurrent = append(concurrent, pkg)
		}
	}
	return concurrent, nil
}

// isShortLivedCommand reports whether dir belongs to the CLI, but not to the UI, to the trial of kith policy apply, or to
// the streams and locks that those use. The other commands only make requests in parallel, and wait for the results.
func isShortLivedCommand(dir string) bool {
	isWithin := func(parent string) bool { return strings.HasPrefix(dir+"/", parent+"/") }
	longLived := []string{"cli/ui", "cli/trial", "cli/flows", "cli/internal/cluster"}
	return isWithin("cli") && !slices.ContainsFunc(longLived, isWithin)
}

func hasConcurrentSource(repository fs.FS, dir string) (bool, error) {
	names, err := fs.Glob(repository, dir+"/*.go")
	if err != nil {
		return false, err
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := fs.ReadFile(repository, name)
		if err != nil {
			return false, err
		}
		if concurrentSource.Match(source) {
			return true, nil
		}
	}
	return false, nil
}
