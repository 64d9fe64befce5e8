package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/sysdump"
	"github.com/kithnet/kith/internal/agentapi/client"
)

type sysdumpFlags struct {
	cluster       *clusterFlags
	node          nodeFlags
	file          string
	inventoryOnly bool
}

// sysdumpCommand returns the `kith sysdump` command.
func (c console) sysdumpCommand(cluster *clusterFlags) *cobra.Command {
	f := sysdumpFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "sysdump",
		Short: "Collect diagnostics for a bug report",
		Long: `Write a tar.gz archive of text files with the status, logs, kernel state and flow records of every node, and
the objects on which policies depend. It contains no private keys, Secrets, environment variables or volumes.
Read its README.txt before you share it.

Items that cannot be collected are reported and skipped. The last line of output is the archive's path.`,
		Example: c.examples(
			"sysdump",
			"sysdump --file /tmp/kith.tar.gz",
			"sysdump --local    # this node only, without the API server",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runSysdump(cmd.Context(), &f) },
	}
	f.node.register(cmd)
	cmd.Flags().StringVarP(&f.file, "file", "f", "", "Output `file`, which must not exist (default kith-sysdump-TIME.tar.gz)")
	cmd.Flags().BoolVar(&f.inventoryOnly, "asked", false, "")
	_ = cmd.Flags().MarkHidden("asked") // fails only if the flag does not exist
	return cmd
}

func (c console) runSysdump(ctx context.Context, f *sysdumpFlags) error {
	if f.inventoryOnly {
		return c.printInventory(ctx, f)
	}
	timeout, err := f.cluster.timeout()
	if err != nil {
		return err
	}
	collect := func(a *sysdump.Archive) { sysdump.CollectLocal(ctx, f.node.socket, timeout, a) }
	if !f.node.local && !f.node.hasOnlyLocalAgent(f.cluster) {
		client, err := f.cluster.connect()
		if err != nil {
			return err
		}
		collect = func(a *sysdump.Archive) { sysdump.Collect(ctx, client, a) }
	}
	defer interrupt.Cleanup(ctx, "deleting the incomplete archive")()
	a, err := sysdump.Create(f.file, c.build.clientVersion(), c.err)
	if err != nil {
		return err
	}
	collect(a)
	if err := a.Close(ctx); err != nil {
		return exitError{exitNotReady, err}
	}
	fmt.Fprintf(c.err, "The archive contains names and IP addresses from your cluster. Read its README.txt before you share it.\n")
	_, err = fmt.Fprintln(c.out, a.Path())
	return err
}

// printInventory prints the local agent's inventory (a dump of the node's kernel networking state) as JSON. A remote
// CLI gets here by running `kith sysdump` with the hidden flag --asked in the agent's container.
func (c console) printInventory(ctx context.Context, f *sysdumpFlags) error {
	inventory, err := client.Inventory(ctx, f.node.socket)
	if err != nil {
		return exitError{exitNotReady, err}
	}
	return output.JSON.Write(c.out, inventory)
}
