// Command compat compares the checkout's public interface with that of the release, and fails if something was removed:
// commands, flags, JSON fields, agent routes, configuration keys, Helm values, annotations and metrics. It also runs the
// offline commands of both, and fails if an exit code or machine-readable output differs. Go names and packages are not
// part of the interface. deliberate.go lists the permitted differences.
//
//	go run ./internal/compat
//
// It needs the release in the git history. Agents and stored data are covered by the upgrade and fixture tests.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	if err := compare(".."); err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		os.Exit(1)
	}
}

func compare(checkout string) error {
	released, err := os.MkdirTemp("", "kith-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(released)
	if err := exportRelease(checkout, released); err != nil {
		return err
	}
	found, err := changedResults(released, checkout)
	if err != nil {
		return err
	}
	for _, list := range []nameLister{publicNamesInLiterals, helmValues, commandsAndFlags} {
		gone, err := removedNames(list, released, checkout)
		if err != nil {
			return err
		}
		for _, name := range gone {
			found[name] = []difference{{"removed", "the checkout lacks this name"}}
		}
	}
	if err := checkDifferences(found, deliberateChanges()); err != nil {
		return fmt.Errorf("restore the behavior of %s, or declare the change in tools/internal/compat/deliberate.go:\n%w", release, err)
	}
	return nil
}

// nameLister returns public names of the source tree in dir, each prefixed with its kind.
type nameLister func(dir string) ([]string, error)

func removedNames(list nameLister, released, checkout string) ([]string, error) {
	before, err := list(released)
	if err != nil {
		return nil, err
	}
	if len(before) == 0 {
		return nil, errors.New("found no names to compare in the release")
	}
	after, err := list(checkout)
	if err != nil {
		return nil, err
	}
	slices.Sort(before)
	before = slices.Compact(before)
	var gone []string
	for _, name := range before {
		if !slices.Contains(after, name) {
			gone = append(gone, name)
		}
	}
	fmt.Printf("compared %d names, from %q to %q\n", len(before), before[0], before[len(before)-1])
	return gone, nil
}

func runCommand(dir, program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("%s %s: %w\n%s", program, strings.Join(args, " "), err, out)
	}
	return string(out), nil
}
