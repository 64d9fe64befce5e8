package main

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/keys"
)

// gossipRotateCommand is `kith gossip rotate`.
func (c console) gossipRotateCommand(f *clusterFlags) *cobra.Command {
	var limit time.Duration
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Give gossip a new key, with no member lost",
		Long: "Give gossip a new key: one that every node accepts before anybody sends with it. No member is lost. Cut off, run it\n" +
			"again: it goes on.",
		Example: c.examples("gossip rotate", "gossip rotate --timeout 30m    # a node may be away that long"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			k, err := f.connect()
			if err != nil {
				return exit{exitNotReady, err}
			}
			ctx, cancel := cluster.WithTimeout(cmd.Context(), limit)
			defer cancel()
			if err := keys.RotateGossip(ctx, k, c.out); err != nil {
				return exit{exitNotReady, err}
			}
			return nil
		},
	}
	cmd.Flags().DurationVar(&limit, "timeout", 5*time.Minute, "How long to wait for all nodes; 0 is without a limit")
	return cmd
}
