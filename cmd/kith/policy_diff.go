package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/impact"
	"github.com/kithnet/kith/cmd/kith/internal/output"
)

// diffFlags say what is compared, and what both versions share.
type diffFlags struct {
	objectFlags
	live   bool
	flows  string
	shared []byte // standard input, or the cluster's objects
}

// policyDiffCommand is `kith policy diff`.
func (c console) policyDiffCommand(cluster *clusterFlags) *cobra.Command {
	f := diffFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "diff OLD NEW",
		Short: "Show which connections a change of policies opens and closes",
		Long: "Show every source, destination and port that a change of policies opens or closes, and by which rules. OLD and NEW are files,\n" +
			"folders, or what git has: REV:PATH. No cluster is asked, unless --live says so.\n" +
			fmt.Sprintf("The exit code is 0 if nothing changes, %d if something does, and %d if a manifest is wrong.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy diff main:deploy deploy                               # a branch, with its workloads",
			"policy diff main:policies policies -f workloads/ -o markdown # for a pull request",
			"policy diff old.yaml new.yaml --live --flows flows.json      # for the pods of the cluster, and what they used",
		),
		RunE: func(cmd *cobra.Command, args []string) error { return c.diff(cmd.Context(), &f, args) },
	}
	f.add(cmd, "text", "markdown", "json", "yaml")
	cmd.Flags().Lookup("filename").Usage = "Manifests that both versions share, such as workloads: a `file`, a folder or -; may be given again"
	cmd.Flags().BoolVar(&f.live, "live", false, "Both versions have the pods, namespaces and nodes of the cluster that your kubeconfig names")
	cmd.Flags().StringVar(&f.flows, "flows", "", "Add what each line carried: a `file` that kith flows -o json wrote")
	cmd.Args = cobra.ArbitraryArgs
	return cmd
}

func (c console) diff(ctx context.Context, f *diffFlags, args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("name two versions, OLD and NEW, got %q", args)
	}
	if err := c.readShared(ctx, f); err != nil {
		return err
	}
	o := impact.DiffOptions{Old: args[0], New: args[1], Files: f.files, Stdin: f.shared, Live: f.live, Flows: f.flows}
	o.Namespace = cmp.Or(f.cluster.overrides.Context.Namespace, "default")
	err := checkNamespace(o.Namespace)
	if err != nil {
		return err
	}
	if o.PodCIDRs, err = f.ranges(); err != nil {
		return err
	}
	shown, err := impact.Diff(ctx, o, c.err)
	if err != nil {
		return err
	}
	if err := output.Buffered(c.out, func(w io.Writer) error { return shown.Print(w, f.output.Format) }); err != nil {
		return err
	}
	if len(shown.Result.Lines) > 0 {
		return exit{code: exitDifferent}
	}
	return nil
}

// readShared reads once what both versions read: standard input, or the cluster's objects but for its policies.
func (c console) readShared(ctx context.Context, f *diffFlags) error {
	stdin := slices.Contains(f.files, "-")
	switch {
	case f.live && stdin:
		return errors.New("--live and -f - cannot be together: write the manifests to a file")
	case f.live:
		k, err := f.cluster.connect()
		if err != nil {
			return err
		}
		snapshot, err := k.Snapshot(ctx)
		if err != nil {
			return err
		}
		snapshot.NetworkPolicies, snapshot.ClusterNetworkPolicies = nil, nil
		f.files = append(f.files, "-")
		f.shared, err = io.ReadAll(snapshot.Manifests())
		return err
	case stdin && c.in != nil:
		var err error
		if f.shared, err = io.ReadAll(c.in); err != nil {
			return fmt.Errorf("read standard input: %w", err)
		}
	}
	return nil
}
