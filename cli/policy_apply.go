package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/cli/trial"
)

// minTrialDuration is the smallest value of --confirm. It leaves time for the nodes to apply the policies and for the
// user to respond.
const minTrialDuration = 20 * time.Second

// applyFlags are the flags of `kith policy apply`.
type applyFlags struct {
	objectFlags
	confirmTimeout time.Duration
	// yesIfQuiet confirms automatically if the policies denied nothing and no pod or node became unready.
	yesIfQuiet bool
}

// policyApplyCommand returns the `kith policy apply` command.
func (c console) policyApplyCommand(cluster *clusterFlags) *cobra.Command {
	f := applyFlags{objectFlags: objectFlags{cluster: cluster, podCIDRs: defaultPodCIDRs}}
	cmd := &cobra.Command{
		Use:   "apply -f FILE|DIR…",
		Short: "Apply policies with automatic rollback unless confirmed",
		Long: `Enforce policies for a limited time, and show the connections that they deny and the pods and nodes that
become unready. Unless you confirm the policies, each node stops enforcing them when the time expires, even if
it cannot reach the API server. Answering "n" restores the previous policies at once.

The new version of an existing policy is created as NAME-trial. The old version is suspended during the trial
and is enforced again if the trial expires.

A NodeFirewall is kept only if new connections still reach the API server and SSH on at least one node, and
every kubelet still reaches the API server. It needs a --confirm of at least 30s. Nodes that are down are skipped.

The exit code is 0 if the policies are confirmed on all nodes, 1 if they are not, and 2 if an error prevented
applying them.`,
		Example: c.examples(
			"policy apply -f policies/                                # prompt; roll back after 5 minutes",
			"policy apply -f policies/ --confirm 2m --yes-if-quiet    # non-interactive",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runPolicyApply(cmd.Context(), &f) },
	}
	cmd.Flags().StringArrayVarP(&f.files, "filename", "f", nil, "Manifest `file`, directory (read recursively), or - for standard input (repeatable)")
	cmd.Flags().DurationVar(&f.confirmTimeout, "confirm", 5*time.Minute, "The `duration` after which unconfirmed policies expire")
	cmd.Flags().BoolVar(&f.yesIfQuiet, "yes-if-quiet", false, "Confirm automatically before expiry if the policies denied nothing and no pod or node became unready")
	cmd.Args = f.addFileArgs
	return cmd
}

func (c console) runPolicyApply(ctx context.Context, f *applyFlags) error {
	switch {
	case f.usesCluster():
		return errors.New("specify the policies to apply with -f")
	case f.confirmTimeout < minTrialDuration:
		return fmt.Errorf("--confirm %s: must be at least %s; use kubectl apply to skip the confirmation", f.confirmTimeout, minTrialDuration)
	case slices.Contains(f.files, "-") && !f.yesIfQuiet:
		return errors.New("-f - uses standard input, which the confirmation prompt needs: add --yes-if-quiet, or specify a file")
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	namespace, err := f.cluster.namespace()
	if err != nil {
		return err
	}
	outcome, err := trial.Run(ctx, client, trial.Options{
		Source:   manifest.Source{Paths: f.files, Stdin: os.Stdin, Namespace: namespace},
		Duration: f.confirmTimeout, KeepIfQuiet: f.yesIfQuiet, In: c.in, Out: c.out, Err: c.err,
	})
	if outcome == trial.Unconfirmed {
		return exitError{exitDifferent, err}
	}
	return err
}
