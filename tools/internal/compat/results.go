package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// invocation is a command line that a script may contain. It runs in testdata, without a cluster.
type invocation struct {
	args string
	// asTeam gives the command the API server of serveTeamAPI.
	asTeam bool
	// since is the first release that has the command and its flags.
	since release
	// isRefused is true if the checkout must exit with exitUsage. Without it, a typing error would fail alike in all
	// versions and pass.
	isRefused   bool
	corrections []correction
}

// correction permits differences from the releases from since up to and including until.
type correction struct {
	until release
	// since is the first release with the wrong result, if earlier ones were right.
	since release
	// wrongResult says what those releases got wrong. A result that was merely different must be restored instead.
	wrongResult string
	// differences are spelled as the failure prints them.
	differences []string
}

const exitUsage = 2

func allInvocations() []invocation {
	return slices.Concat(matrixInvocations(), checkInvocations(), diffInvocations(), suggestInvocations(), convertInvocations(), topInvocations(),
		lintInvocations())
}

// result is what a script observes.
type result struct {
	code           int
	stdout, stderr string
}

func (in invocation) run(cli, inputs, teamKubeconfig string) (result, error) {
	var stdout, stderr strings.Builder
	cmd := exec.Command(cli, strings.Fields(in.args)...)
	cmd.Dir = inputs
	cmd.Env = []string{"HOME=" + inputs, "TZ=UTC"} // hides the user's kubeconfig
	if in.asTeam {
		cmd.Args = append(cmd.Args, "--kubeconfig", teamKubeconfig)
	}
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if _, hasExited := errors.AsType[*exec.ExitError](err); err != nil && !hasExited {
		return result{}, err
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}, nil
}

// compareResults runs all invocations with the CLIs of the releases and of the checkout in root.
func compareResults(root string) error {
	bin, err := os.MkdirTemp("", "kith-programs-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(bin)
	current, inputs := filepath.Join(bin, "kith"), filepath.Join(root, "tools/internal/compat/testdata")
	if err := buildCLI(root, current); err != nil {
		return err
	}
	kubeconfig := filepath.Join(bin, "kubeconfig")
	stop, err := serveTeamAPI(inputs, kubeconfig)
	if err != nil {
		return err
	}
	defer stop()
	var errs []error
	compared := 0
	for _, in := range allInvocations() {
		now, err := in.run(current, inputs, kubeconfig)
		if err != nil {
			return err
		}
		if in.isRefused != (now.code == exitUsage) {
			errs = append(errs, fmt.Errorf("kith %s: exits with %d, but isRefused is %t\n%s", in.args, now.code, in.isRefused, now.stderr))
		}
		for r := max(in.since, oldestComparedRelease()); r <= latestRelease; r++ {
			cli, err := r.cachedCLI(root)
			if err != nil {
				return err
			}
			before, err := in.run(cli, inputs, kubeconfig)
			if err != nil {
				return err
			}
			compared++
			errs = append(errs, in.checkDifferences(r, differences(in.format(), before, now)))
		}
	}
	fmt.Printf("compared %d results of the releases since %s\n", compared, oldestComparedRelease())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("restore these results, or name the wrong result in the command's file in tools/internal/compat:\n%w", err)
	}
	return nil
}

// format returns the output format, or "" for the default format of a command that prints text for people.
func (in invocation) format() string {
	_, rest, _ := strings.Cut(in.args, " -o ")
	format, _, _ := strings.Cut(rest, " ")
	if format == "" && strings.HasPrefix(in.args, "policy convert ") { // v0.2.0 has no -o for this command
		return "yaml"
	}
	return format
}

// checkDifferences returns an error for each difference from r that no correction explains, and for each difference
// that a correction of r lists in vain.
func (in invocation) checkDifferences(r release, found []difference) error {
	var errs []error
	var explained []string
	for _, c := range in.corrections {
		if r < c.since || r > c.until || c.wrongResult == "" {
			continue
		}
		explained = append(explained, c.differences...)
		for _, name := range c.differences {
			if r == c.until && !slices.ContainsFunc(found, func(d difference) bool { return d.name == name }) {
				errs = append(errs, fmt.Errorf("kith %s: release %s: %q no longer differs: delete it from its correction", in.args, r, name))
			}
		}
	}
	for _, d := range found {
		if !slices.Contains(explained, d.name) {
			errs = append(errs, fmt.Errorf("kith %s: release %s: %q: %s", in.args, r, d.name, d.detail))
			explained = append(explained, d.name) // one example is enough
		}
	}
	return errors.Join(errs...)
}
