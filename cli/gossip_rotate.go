package cli

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/keys"
)

// gossipRotateCommand returns the `kith gossip rotate` command.
func (c console) gossipRotateCommand(f *clusterFlags) *cobra.Command {
	var limit time.Duration
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Rotate the gossip encryption key",
		Long: `Rotate the gossip encryption key without losing members. Every node accepts the new key before any node
encrypts with it. If the command is interrupted, run it again to resume.`,
		Example: c.examples("gossip rotate", "gossip rotate --timeout 30m    # wait longer for unavailable nodes"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := f.connect()
			if err != nil {
				return exitError{exitNotReady, err}
			}
			ctx, cancel := cluster.WithTimeout(cmd.Context(), limit)
			defer cancel()
			if err := keys.RotateGossip(ctx, client, c.out); err != nil {
				return exitError{exitNotReady, err}
			}
			return nil
		},
	}
	cmd.Flags().DurationVar(&limit, "timeout", 5*time.Minute, "Maximum time to wait for all nodes (0 for no limit)")
	return cmd
}
