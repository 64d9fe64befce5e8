package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/diffcmd"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/lintcmd/lintreport"
	"github.com/kithnet/kith/cli/manifest"
)

// dryRunFlags are the flags of `kith policy dry-run`.
type dryRunFlags struct {
	objectFlags
	flowSourceFlags
	policiesToDelete []string
	showDetails      bool
}

// policyDryRunCommand returns the `kith policy dry-run` command.
func (c console) policyDryRunCommand(cluster *clusterFlags) *cobra.Command {
	f := dryRunFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "dry-run -f FILE|DIR… [--delete POLICY…]",
		Short: "Evaluate a policy change against recorded connections",
		Long: "Show which recorded connections would be denied or allowed after applying or deleting policies, which rules nothing\n" +
			"used, and which period the records cover. Nothing is applied. With the traffic history, read access to the policies'\n" +
			"namespace is enough.\n" +
			fmt.Sprintf("The exit code is 0 if no connection of that period is affected, %d if one is, and %d if the result is unknown.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy dry-run -f policies/                        # as kubectl apply -f policies/ would do",
			"policy dry-run --delete shop/allow-all --since 24h",
			"policy dry-run -f policies/ --flows week.json      # written by kith flows --last 0 -o json",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runPolicyDryRun(cmd.Context(), &f) },
	}
	f.objectFlags.register(cmd, "text", "json", "yaml")
	f.flowSourceFlags.register(cmd)
	cmd.Flags().StringArrayVar(&f.policiesToDelete, "delete", nil, "Simulate deleting this `policy`: NS/NAME, or the name of a ClusterNetworkPolicy; repeatable")
	cmd.Flags().BoolVar(&f.showDetails, "details", false, "Also list the changes that affect no recorded connection, and every gap")
	return cmd
}

func (c console) runPolicyDryRun(ctx context.Context, f *dryRunFlags) error {
	if len(f.files)+len(f.policiesToDelete) == 0 {
		return errors.New("specify policies to apply with -f, or policies to delete with --delete")
	}
	if err := f.validate(); err != nil {
		return err
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	p := diffcmd.PolicyChange{Apply: manifest.Source{Paths: f.files, Stdin: os.Stdin}, Delete: f.policiesToDelete, Grouping: diffcmd.GroupingFor(f.output.Format)}
	if p.Apply.Namespace, err = f.cluster.namespace(); err != nil {
		return err
	}
	if p.Apply.PodCIDRs, err = f.parsePodCIDRs(); err != nil {
		return err
	}
	r, err := diffcmd.DryRun(ctx, client, p, f.FlowSource)
	if err != nil {
		return err
	}
	for _, note := range r.Notes {
		fmt.Fprintln(c.err, "note: "+note)
	}
	fmt.Fprint(c.err, lintreport.Text(r.Warnings))
	if f.output.Structured() {
		err = f.output.Write(c.out, r)
	} else {
		err = output.Buffered(c.out, func(w io.Writer) error {
			if f.showDetails {
				r.PrintDetails(w)
			} else {
				r.Print(w)
			}
			return nil
		})
	}
	if err != nil {
		return err
	}
	code := f.exitCode(r)
	if code == exitUsage && len(r.Missing) > 0 && !f.allowGaps {
		fmt.Fprintln(c.err, gapsAdvice)
	}
	if code != exitReady {
		return exitError{code: code}
	}
	return nil
}

// exitCode returns the exit code for a report. If any recorded connection changes its verdict, the code is 1,
// even if other results are unknown.
func (f *dryRunFlags) exitCode(r diffcmd.DryRunReport) int {
	switch {
	case len(r.DeniedConnections)+len(r.AllowedConnections) > 0:
		return exitDifferent
	case len(r.UnknownConnections) > 0, len(r.Missing) > 0 && !f.allowGaps, r.RecordedCount == 0:
		return exitUsage
	}
	return exitReady
}
