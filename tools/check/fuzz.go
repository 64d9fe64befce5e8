package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	// fuzzBudget is the time that all fuzz targets share.
	fuzzBudget = 65 * time.Minute
	// minFuzzTime is the least time for one target. It takes precedence over the budget.
	minFuzzTime = 30 * time.Second
	// networkDirective marks a target whose input arrives from the network. Such a target gets networkShares shares of
	// the budget instead of one.
	networkDirective = "network"
	networkShares    = 6
)

// fuzzTarget is a fuzz test and its time.
type fuzzTarget struct {
	file     testFile
	name     string
	duration time.Duration
}

// planFuzzing returns every fuzz target of the files, and divides the budget among them.
func planFuzzing(files []testFile, budget time.Duration) (targets []fuzzTarget) {
	var shares []int
	total := 0
	for _, f := range files {
		for _, name := range f.tests {
			if !strings.HasPrefix(name, "Fuzz") {
				continue
			}
			n := 1
			if f.hasDirective(name, networkDirective) {
				n = networkShares
			}
			targets = append(targets, fuzzTarget{file: f, name: name})
			shares = append(shares, n)
			total += n
		}
	}
	for i := range targets {
		share := max(minFuzzTime, budget/time.Duration(total)).Truncate(time.Second)
		targets[i].duration = time.Duration(shares[i]) * share
	}
	return targets
}

// runFuzzing fuzzes one target at a time, because go test accepts only one. go test writes a failing input to the
// package's testdata/fuzz directory, where it becomes a seed of the unit tests.
func runFuzzing(ctx context.Context, r runner) error {
	files, err := findTestFiles(os.DirFS(r.root))
	if err != nil {
		return err
	}
	var errs []error
	for _, target := range planFuzzing(files, fuzzBudget) {
		if len(r.onlyTests) == 0 || slices.Contains(r.onlyTests, target.name) {
			errs = append(errs, r.fuzz(ctx, target))
		}
	}
	if len(errs) == 0 {
		return errors.New("found no fuzz target")
	}
	return errors.Join(errs...)
}

// deadlineFailure matches the output of a target that ran for its whole time without a finding. Go 1.26 sometimes
// reports that as a failure (https://go.dev/issue/75804).
var deadlineFailure = regexp.MustCompile(`(?m)^--- FAIL: \w+ \S+\n +context deadline exceeded\nFAIL\n`)

func (r runner) fuzz(ctx context.Context, target fuzzTarget) error {
	var output bytes.Buffer
	r.out = io.MultiWriter(r.out, &output)
	err := r.run(ctx, command{dir: target.file.module, args: []string{
		"go", "test", "-vet=off", "-tags=" + target.file.tag, "-run=^$", "-fuzz=^" + target.name + "$",
		fmt.Sprint("-fuzztime=", target.duration),
		// The default would let the minimization of each new input take a minute of the target's time.
		"-fuzzminimizetime=1s",
		// Another stage runs at the same time.
		fmt.Sprint("-parallel=", max(1, runtime.NumCPU()/2)),
		target.file.pkg,
	}})
	if deadlineFailure.Match(output.Bytes()) {
		return nil
	}
	return err
}
