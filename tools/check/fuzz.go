package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// fuzzBudget is the time that all fuzz targets share.
	fuzzBudget = time.Hour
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
	var commands []command
	for _, target := range planFuzzing(files, fuzzBudget) {
		if len(r.onlyTests) > 0 && !slices.Contains(r.onlyTests, target.name) {
			continue
		}
		commands = append(commands, command{dir: target.file.module, args: []string{
			"go", "test", "-vet=off", "-tags=" + target.file.tag, "-run=^$", "-fuzz=^" + target.name + "$",
			// The default would let the minimization of each new input take a minute of the target's time.
			"-fuzzminimizetime=1s", fmt.Sprint("-fuzztime=", target.duration), target.file.pkg,
		}})
	}
	if len(commands) == 0 {
		return errors.New("found no fuzz target")
	}
	return r.runAll(ctx, commands...)
}
