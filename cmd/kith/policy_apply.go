package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/trial"
	"github.com/kithnet/kith/cmd/kith/manifest"
)

// shortestTrial is the least time that leaves a person and the nodes some of it.
const shortestTrial = 20 * time.Second

// applyFlags say what is applied, and who keeps it.
type applyFlags struct {
	objectFlags
	confirm time.Duration
	quiet   bool
}

// policyApplyCommand is `kith policy apply`.
func (c console) policyApplyCommand(cluster *clusterFlags) *cobra.Command {
	f := applyFlags{objectFlags: objectFlags{cluster: cluster, podCIDRs: usualPodCIDRs}}
	cmd := &cobra.Command{
		Use:   "apply -f FILE|DIR…",
		Short: "Apply policies for some minutes, and keep them only if you say so",
		Long: "Enforce policies for some minutes, and show what they deny and which pods and nodes stop being ready. Unless you answer that you keep\n" +
			"them, each node stops enforcing them at that time, even if it cannot reach the API server.\n\n" +
			"Of a policy that exists, the new version is tried as NAME" + trial.Suffix + ". The old one is not enforced meanwhile, and comes back.\n" +
			fmt.Sprintf("The exit code is 0 if all is kept on all nodes, %d if not, and %d if nothing was applied.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy apply -f policies/                                # asks, for 5 minutes",
			"policy apply -f policies/ --confirm 2m --yes-if-quiet    # as a script does",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.policyApply(cmd.Context(), &f) },
	}
	cmd.Flags().StringArrayVarP(&f.files, "filename", "f", nil, "A manifest `file`, a folder with all below it, or - for standard input; may be given again")
	cmd.Flags().DurationVar(&f.confirm, "confirm", 5*time.Minute, "The `time` for which the policies are enforced if nobody keeps them")
	cmd.Flags().BoolVar(&f.quiet, "yes-if-quiet", false, "Keep them at the end of that time if nothing was denied, and all that was ready still is")
	cmd.Args = f.moreFiles
	return cmd
}

func (c console) policyApply(ctx context.Context, f *applyFlags) error {
	switch {
	case f.live():
		return errors.New("name the policies to apply with -f")
	case f.confirm < shortestTrial:
		return fmt.Errorf("--confirm %s: write at least %s; kubectl apply does without", f.confirm, shortestTrial)
	case slices.Contains(f.files, "-") && !f.quiet:
		return errors.New("-f - takes standard input, and nobody can answer: add --yes-if-quiet, or name a file")
	}
	k, err := f.cluster.connect()
	if err != nil {
		return err
	}
	namespace, err := f.cluster.namespace()
	if err != nil {
		return err
	}
	outcome, err := trial.Run(ctx, k, trial.Options{
		Source:   manifest.Source{Paths: f.files, Stdin: os.Stdin, Namespace: namespace},
		Duration: f.confirm, KeepIfQuiet: f.quiet, In: c.in, Out: c.out, Err: c.err,
	})
	if outcome == trial.Unconfirmed {
		return exit{exitDifferent, err}
	}
	return err
}
