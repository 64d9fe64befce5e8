package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/keys"
)

// meshAcceptCommand returns the `kith mesh accept` command.
func (c console) meshAcceptCommand(f *clusterFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "accept NODE",
		Short: "Trust a node's new signing key",
		Long: `Read a node's signing key from its agent, and make all nodes trust it instead of the pinned key. Use this when
a node has lost /var/lib/kith but kept its Node object. If exec does not reach the node, the agent publishes the
key in its Lease.`,
		Example: c.examples("mesh accept node-2"),
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return fmt.Errorf("expected one node name, got %q", args)
			}
			return nil
		},
		ValidArgsFunction: f.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := f.connect()
			if err != nil {
				return exitError{exitNotReady, err}
			}
			key, err := keys.Accept(cmd.Context(), client, args[0])
			if err != nil {
				return exitError{exitNotReady, err}
			}
			_, err = fmt.Fprintf(c.out, "Accepted %s as the signing key of node %s.\n", key, args[0])
			return err
		},
	}
}
