package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/keys"
)

// meshAcceptCommand is `kith mesh accept NODE`.
func (c console) meshAcceptCommand(f *clusterFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "accept NODE",
		Short: "Accept the new signing key of a node that has lost its own",
		Long: "Ask a node's own agent for its signing key, and let all nodes take it in place of the one that they know: for a node\n" +
			"that has lost /var/lib/kith and goes on under its Node object.",
		Example: c.examples("mesh accept node-2"),
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return fmt.Errorf("name one node, got %q", args)
			}
			return nil
		},
		ValidArgsFunction: f.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			k, err := f.connect()
			if err != nil {
				return exit{exitNotReady, err}
			}
			key, err := keys.Accept(cmd.Context(), k, args[0])
			if err != nil {
				return exit{exitNotReady, err}
			}
			_, err = fmt.Fprintf(c.out, "All nodes take %s for the signing key of %s now.\n", key, args[0])
			return err
		},
	}
}
