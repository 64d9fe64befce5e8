package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/agentapi/client"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/internal/sysdump"
)

type sysdumpFlags struct {
	cluster *clusterFlags
	node    nodeFlags
	file    string
	asked   bool
}

// sysdumpCommand is `kith sysdump`.
func (c console) sysdumpCommand(cluster *clusterFlags) *cobra.Command {
	f := sysdumpFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "sysdump",
		Short: "Write all that a bug report needs into one file",
		Long: "Write all that a bug report needs into one tar.gz of text files: status, logs, what the kernels hold, connections, and the objects\n" +
			"on which policies depend. It has no key and no Secret, nor pods' environment and volumes; its README.txt says what to read before\n" +
			"you send it. What cannot be had is named, and the rest is written. The last line is the file's name.",
		Example: c.examples(
			"sysdump",
			"sysdump --file /tmp/kith.tar.gz",
			"sysdump --local    # on a node, without the API server: this node alone",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.sysdump(cmd.Context(), &f) },
	}
	f.node.add(cmd)
	cmd.Flags().StringVarP(&f.file, "file", "f", "", "The `file` to write, which must not exist; by default kith-sysdump-TIME.tar.gz here")
	cmd.Flags().BoolVar(&f.asked, "asked", false, "")
	_ = cmd.Flags().MarkHidden("asked") // an error is that there is no such flag
	return cmd
}

func (c console) sysdump(ctx context.Context, f *sysdumpFlags) error {
	if f.asked {
		return c.answerInventory(ctx, f)
	}
	timeout, err := f.cluster.timeout()
	if err != nil {
		return err
	}
	collect := func(a *sysdump.Archive) { sysdump.CollectLocal(ctx, f.node.socket, timeout, a) }
	if !f.node.local && !f.node.alone(f.cluster) {
		k, err := f.cluster.connect()
		if err != nil {
			return err
		}
		collect = func(a *sysdump.Archive) { sysdump.Collect(ctx, k, a) }
	}
	a, err := sysdump.Create(f.file, version, c.err)
	if err != nil {
		return err
	}
	collect(a)
	if err := a.Close(ctx); err != nil {
		return exit{exitNotReady, err}
	}
	fmt.Fprintf(c.err, "Read README.txt in it before you send it: it has names and addresses of your cluster.\n")
	_, err = fmt.Fprintln(c.out, a.Path())
	return err
}

// answerInventory answers another kith, which runs this one in an agent's container.
func (c console) answerInventory(ctx context.Context, f *sysdumpFlags) error {
	inventory, err := client.Inventory(ctx, f.node.socket)
	if err != nil {
		return exit{exitNotReady, err}
	}
	return output.JSON.Write(c.out, inventory)
}
