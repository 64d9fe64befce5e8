// Command compat compares the checkout's public interface with that of a release, and fails if something was removed or
// changed incompatibly: exported Go names, commands, flags, JSON fields, agent routes, configuration keys, Helm values,
// annotations and metrics. It also runs the offline commands of the checkout and of the last two releases, or of all
// with KITH_SCALE=full, and fails if an exit code or machine-readable output differs without a listed correction.
//
//	go run ./internal/compat [REVISION]
//
// It needs the releases in the git history. Agents and stored data are covered by the upgrade and fixture tests.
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
	revision := latestRelease.String()
	if len(os.Args) > 1 {
		revision = os.Args[1]
	}
	if err := errors.Join(compareNames("..", revision), compareResults("..")); err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		os.Exit(1)
	}
}

func compareNames(root, revision string) error {
	release, err := os.MkdirTemp("", "kith-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(release)
	if err := exportRevision(root, revision, release); err != nil {
		return err
	}
	if err := moveInternalPackage(release, "cmd/internal/nodefirewall", "internal/nodefirewall"); err != nil {
		return err
	}
	breaks, err := incompatibleGoChanges(release, root)
	errs := []error{err}
	for _, list := range []nameLister{publicNamesInLiterals, helmValues, commandsAndFlags} {
		gone, err := removedNames(list, release, root)
		breaks, errs = append(breaks, gone...), append(errs, err)
	}
	if len(breaks) > 0 {
		errs = append(errs, fmt.Errorf("%d incompatible changes since %s; keep the old name beside the new one:\n%s",
			len(breaks), revision, strings.Join(breaks, "\n")))
	}
	return errors.Join(errs...)
}

// nameLister returns public names of the source tree in dir, each prefixed with its kind.
type nameLister func(dir string) ([]string, error)

func removedNames(list nameLister, release, checkout string) ([]string, error) {
	before, err := list(release)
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
			gone = append(gone, name+": removed")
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
