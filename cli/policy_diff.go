package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/diffcmd"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
)

// diffFlags are the flags of `kith policy diff`.
type diffFlags struct {
	objectFlags
	useLiveCluster bool
	flowsFile      string
}

// policyDiffCommand returns the `kith policy diff` command.
func (c console) policyDiffCommand(cluster *clusterFlags) *cobra.Command {
	f := diffFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "diff OLD NEW",
		Short: "Show which connections a policy change allows and denies",
		Long: "Show every source, destination and port whose verdict changes, and the rules responsible. Pods that are not in the input\n" +
			"are described by their selectors. OLD and NEW are files, directories, git paths (REV:PATH), or - for standard input.\n" +
			"NodeFirewalls, EgressGateways and the targets of Services are compared too. Other changes that may affect connections,\n" +
			"such as to a HelmRelease, are listed as not compared.\n" +
			"The findings of kith policy lint that the change introduces are shown too, and do not affect the exit code.\n" +
			"The cluster is contacted only with --live. Each file and each git path may have up to 256 MiB.\n" +
			fmt.Sprintf("The exit code is 0 if no change is found, %d if one is, and %d if the input is invalid or too complex, or\n"+
				"if placeholders hide the result. Errors in only OLD are tolerated. The code is never 0 if an invalid object is left out,\n"+
				"or if a change that is not compared may hold a policy.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy diff main:deploy deploy                               # a branch, with its workloads",
			"policy diff main:policies policies -f workloads/ -o markdown # for a pull request",
			"policy diff old.yaml new.yaml --live --flows flows.json      # for the pods of the cluster, and what they used",
		),
		RunE: func(cmd *cobra.Command, args []string) error { return c.runPolicyDiff(cmd.Context(), &f, args) },
	}
	f.register(cmd, "text", "markdown", "json", "yaml")
	cmd.Flags().Lookup("filename").Usage = "Manifests that both versions share, such as workloads: a `file`, a directory or -; repeatable"
	cmd.Flags().BoolVar(&f.useLiveCluster, "live", false, "Add the cluster's pods, namespaces and nodes to both versions")
	cmd.Flags().StringVar(&f.flowsFile, "flows", "", "Count the affected connections in a `file` written by kith flows -o json (at most 512 MiB)")
	cmd.Args = cobra.ArbitraryArgs
	return cmd
}

func (c console) runPolicyDiff(ctx context.Context, f *diffFlags, args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("specify two versions, OLD and NEW, got %q", args)
	}
	o := diffcmd.DiffOptions{Old: args[0], New: args[1], Flows: f.flowsFile, Grouping: diffcmd.GroupingFor(f.output.Format)}
	if o.Old == "-" && o.New == "-" || slices.Contains(args, "-") && slices.Contains(f.files, "-") {
		return errors.New("only one of OLD, NEW and -f can be standard input")
	}
	var err error
	if o.Shared, err = c.sharedSource(ctx, f); err != nil {
		return err
	}
	report, err := diffcmd.Diff(ctx, o, c.err)
	if err != nil {
		return err
	}
	if err := output.Buffered(c.out, func(w io.Writer) error { return report.Print(w, f.output.Format) }); err != nil {
		return err
	}
	switch {
	case report.Changed():
		return exitError{code: exitDifferent}
	case report.Inconclusive():
		return exitError{code: exitUsage}
	}
	return nil
}

// sharedSource returns the objects that OLD and NEW have in common: the files given with -f and, with --live, the
// cluster's objects except its policies.
func (c console) sharedSource(ctx context.Context, f *diffFlags) (s manifest.Source, err error) {
	s = manifest.Source{Paths: f.files, Stdin: c.in, Namespace: cmp.Or(f.cluster.overrides.Context.Namespace, "default")}
	if err := checkNamespace(s.Namespace); err != nil {
		return s, err
	}
	if s.PodCIDRs, err = f.parsePodCIDRs(); err != nil || !f.useLiveCluster {
		return s, err
	}
	client, err := f.cluster.connect()
	if err != nil {
		return s, err
	}
	snapshot, err := client.Snapshot(ctx)
	if err != nil {
		return s, err
	}
	snapshot.NetworkPolicies, snapshot.ClusterNetworkPolicies = nil, nil
	s.LiveLists, err = io.ReadAll(snapshot.Manifests())
	return s, err
}
