package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/lintcmd/lintreport"
	"github.com/kithnet/kith/cli/lintcmd/repository"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/lint"
)

// lintFlags holds the flags of `kith policy lint`.
type lintFlags struct {
	objectFlags
	strict bool
}

// policyLintCommand returns the `kith policy lint` command.
func (c console) policyLintCommand(cluster *clusterFlags) *cobra.Command {
	f := lintFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "lint",
		Short: "Find mistakes in network policies",
		Long: `Find connections that a workload, a route or a rule declares and that the policies deny, and rules that cannot match.
Each finding has a code, the evidence and a fix. The annotation ` + lint.IgnoreKey + `: CODE silences it on an object.
A finding that an unread file or another plugin's policy could remove is listed as a possible denial.
Warnings point out policies that allow more than they seem to, and the summary names the workloads that no policy isolates.

In a directory, lint renders kustomizations and charts with your kubectl and helm, and checks alternatives, such as
overlays, separately. It fetches nothing and runs no plugin.

Without -f, lint reads all namespaces of the cluster, or the current one if you may read no others. With -n, it reports
only the findings that involve that namespace. The cluster does not need Kith, and no Secret is read.

The exit code is 0 without findings, 1 with findings, and 2 after an error. Warnings count only with --strict.`,
		Example: c.examples(
			"policy lint -f .                   # a repository, with its kustomizations and charts",
			"policy lint -f deploy/ -o sarif    # for code scanning",
			"policy lint -n shop                # in the cluster",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runPolicyLint(cmd.Context(), &f) },
	}
	f.register(cmd, "text", "markdown", "json", "yaml", "sarif")
	cmd.Flags().BoolVar(&f.strict, "strict", false, "also exit with 1 if there are warnings")
	return cmd
}

func (c console) runPolicyLint(ctx context.Context, f *lintFlags) error {
	result, err := c.lintInput(ctx, &f.objectFlags)
	if err != nil {
		return err
	}
	report := result.Report
	if err := lintreport.Print(c.out, report, f.output.Format); err != nil {
		return err
	}
	if len(report.Findings) > 0 || f.strict && len(report.Warnings) > 0 {
		return exitError{code: exitDifferent}
	}
	return result.Err
}

// lintInput checks the cluster or the files. It splits a directory into parts only if it cannot be read as a whole,
// or if Flux or Argo CD gives its objects a namespace.
func (c console) lintInput(ctx context.Context, f *objectFlags) (result repository.Result, err error) {
	source := manifest.Source{Paths: f.files, Stdin: c.in, Lint: true}
	if source.Namespace, err = f.namespace(); err != nil {
		return result, err
	}
	if err := checkNamespace(source.Namespace); err != nil {
		return result, err
	}
	if source.PodCIDRs, err = f.parsePodCIDRs(); err != nil {
		return result, err
	}
	var in lint.Input
	canSplit := repository.CanSplit(source)
	hasDestinations := canSplit && repository.HasDestinations(source)
	if !hasDestinations {
		in, err = readLintInput(ctx, f, source)
	}
	_, isRefused := errors.AsType[*manifest.ValidationError](err)
	_, isUnreadable := errors.AsType[*fs.PathError](err)
	if hasDestinations || canSplit && (isRefused || isUnreadable) {
		defer interrupt.Cleanup(ctx, "removing temporary files")()
		return repository.Lint(ctx, source)
	}
	if err != nil {
		return result, err
	}
	if f.usesCluster() {
		in.OnlyNamespace = f.cluster.overrides.Context.Namespace
	}
	if in.OnlyNamespace != "" && !slices.ContainsFunc(in.Cluster.Namespaces, func(ns identity.Namespace) bool { return ns.Name == in.OnlyNamespace }) {
		return result, fmt.Errorf("-n %s: the namespace does not exist", in.OnlyNamespace)
	}
	return repository.Result{Report: lint.Run(in)}, nil
}

func readLintInput(ctx context.Context, f *objectFlags, source manifest.Source) (in lint.Input, err error) {
	var declared cluster.LintInput
	if f.usesCluster() {
		client, err := f.cluster.connect()
		if err != nil {
			return in, fmt.Errorf("%w, or name manifests with -f", err)
		}
		if declared, err = client.ReadLintInput(ctx, source.Namespace); err != nil {
			return in, err
		}
		source.Paths, source.Stdin, source.Live = []string{"-"}, declared.Lists, true
	}
	found, err := manifest.Read(source)
	// A renderer that fails in a pipeline leaves empty input, which must not pass.
	if err == nil && !f.usesCluster() && found.Lint.IsEmpty() {
		return in, errors.New("the input contains no policy, workload or pod")
	}
	found.Lint.UnreadInputs = append(found.Lint.UnreadInputs, declared.UnreadInputs...)
	found.Lint.HasUnreadForeignPolicies = declared.HasUnreadForeignPolicies
	return found.Lint, err
}
