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
	// asNamespaceUser gives the command the API server of serveNamespaceAPI.
	asNamespaceUser bool
	// isRefused is true if the release exits with exitUsage. Without it, a typing error would fail alike in both
	// versions and pass.
	isRefused bool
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

func (in invocation) run(cli, inputs, namespaceKubeconfig string) (result, error) {
	var stdout, stderr strings.Builder
	cmd := exec.Command(cli, strings.Fields(in.args)...)
	cmd.Dir = inputs
	cmd.Env = []string{"HOME=" + inputs, "TZ=UTC"} // hides the user's kubeconfig
	if in.asNamespaceUser {
		cmd.Args = append(cmd.Args, "--kubeconfig", namespaceKubeconfig)
	}
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if _, hasExited := errors.AsType[*exec.ExitError](err); err != nil && !hasExited {
		return result{}, err
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}, nil
}

// changedResults runs all invocations with the CLIs of two source trees, and returns the differences by command line.
func changedResults(released, checkout string) (map[string][]difference, error) {
	bin, err := os.MkdirTemp("", "kith-programs-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(bin)
	oldCLI, newCLI := filepath.Join(bin, "old", "kith"), filepath.Join(bin, "new", "kith")
	if err := errors.Join(buildCLI(released, oldCLI), buildCLI(checkout, newCLI)); err != nil {
		return nil, err
	}
	inputs, kubeconfig := filepath.Join(checkout, "tools/internal/compat/testdata"), filepath.Join(bin, "kubeconfig")
	stop, err := serveNamespaceAPI(inputs, kubeconfig)
	if err != nil {
		return nil, err
	}
	defer stop()
	found := map[string][]difference{}
	for _, in := range allInvocations() {
		before, err := in.run(oldCLI, inputs, kubeconfig)
		if err != nil {
			return nil, err
		}
		if in.isRefused != (before.code == exitUsage) {
			return nil, fmt.Errorf("kith %s: the release exits with %d, but isRefused is %t\n%s", in.args, before.code, in.isRefused, before.stderr)
		}
		now, err := in.run(newCLI, inputs, kubeconfig)
		if err != nil {
			return nil, err
		}
		found["kith "+in.args] = differences(in.format(), before, now)
	}
	fmt.Printf("compared %d results\n", len(found))
	return found, nil
}

// format returns the output format, or "" for the default format of a command that prints text for people.
func (in invocation) format() string {
	_, rest, _ := strings.Cut(in.args, " -o ")
	format, _, _ := strings.Cut(rest, " ")
	if format == "" && strings.HasPrefix(in.args, "policy convert ") { // its default format is for programs
		return "yaml"
	}
	return format
}
