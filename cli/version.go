package cli

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/status"
)

// versionCommand returns the `kith version` command.
func (c console) versionCommand(f *clusterFlags) *cobra.Command {
	var node nodeFlags
	var output formatFlag
	var clientOnly bool
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Show the client and agent versions",
		Long: `Show the version of this client and, if a cluster is configured, of the agents. The exit code is 1 if an agent
does not respond.`,
		Example: c.examples("version", "version --client    # do not contact the cluster"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			v := status.Versions{Client: c.build.clientVersion()}
			var err error
			if !clientOnly {
				v.Agents, err = agentVersions(cmd.Context(), f, node)
			}
			if writeErr := v.Write(c.out, output.Format); writeErr != nil {
				return writeErr
			}
			if err != nil {
				return exitError{exitNotReady, fmt.Errorf("query the agents: %w", err)}
			}
			return versionExitError(v)
		},
	}
	cmd.Flags().BoolVar(&clientOnly, "client", false, "Show only the client version")
	node.register(cmd)
	output.register(cmd, "table", "json", "yaml")
	return cmd
}

func agentVersions(ctx context.Context, f *clusterFlags, node nodeFlags) ([]status.AgentVersion, error) {
	if node.local || node.hasOnlyLocalAgent(f) {
		report, err := node.localReport(ctx, f)
		if err != nil {
			return nil, err
		}
		return []status.AgentVersion{{Node: report.Node, Version: report.Version}}, nil
	}
	client, err := f.connect()
	if err != nil && !f.hasKubeconfig() {
		return nil, nil // without a kubeconfig, show only the client version
	}
	if err != nil {
		return nil, err
	}
	nodes, err := client.Reports(ctx, cluster.Automatic)
	return status.VersionsOf(nodes), err
}

func versionExitError(v status.Versions) error {
	if slices.ContainsFunc(v.Agents, func(a status.AgentVersion) bool { return a.Error != "" }) {
		return exitError{code: exitNotReady}
	}
	return nil
}
