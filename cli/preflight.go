package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/preflight"
)

func (s clusterSetup) runPreflight(ctx context.Context) (preflight.Report, error) {
	return preflight.Run(ctx, s.Client, preflight.Options{Image: s.desired.Image, Config: s.desired.Config, Timeout: s.StepTimeout, Progress: s.Out})
}

// preflightCommand returns the `kith preflight` command.
func (c console) preflightCommand(cluster *clusterFlags) *cobra.Command {
	f := setupFlags{cluster: cluster}
	var output formatFlag
	cmd := &cobra.Command{
		Use:   "preflight",
		Short: "Check whether Kith can run in a cluster",
		Long: `Check the Kubernetes version, pod CIDRs, kube-proxy, kernels, container runtimes, other CNI plugins, ports, MTU
and policies, and print a remedy for each problem. Kith need not be installed. A pod of Kith's image runs on
each node's host network, and is deleted afterwards, even after Ctrl-C.

The exit code is 0 if there are at most warnings, 1 if there is an error, and 2 if the checks could not run.`,
		Example: c.examples("preflight --image registry.example.com/kith:TAG", "preflight --config kith.yaml -o json"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.withSetup(cmd, &f, func(ctx context.Context, s clusterSetup) error {
				s.Out = c.err // standard output is for the report, which may be JSON
				s.Printf("Checking the cluster with image %s.", s.desired.Image.Name)
				report, err := s.runPreflight(ctx)
				if err == nil && output.Structured() {
					err = output.Write(c.out, report)
				} else if err == nil {
					report.Print(c.out)
				}
				if err == nil && !report.Passed {
					return exitError{code: exitNotReady}
				}
				return err
			})
		},
	}
	f.addSettingsFlags(cmd)
	f.addTimeoutFlag(cmd)
	output.register(cmd, "text", "json", "yaml")
	return cmd
}
