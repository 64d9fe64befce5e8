package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// seenFlags say which connections count.
type seenFlags struct{ cluster.FlowSource }

func (f *seenFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.File, "flows", "", "Connections from a `file` that kith flows -o json wrote, instead of the nodes' memory")
	cmd.Flags().DurationVar(&f.Since, "since", 0, "Only connections of this `time` until now, such as 24h")
}

// check refuses what no connection can match.
func (f *seenFlags) check() error {
	if f.Since < 0 {
		return fmt.Errorf("--since %s: write how long ago, without a sign, such as 24h", f.Since)
	}
	return nil
}
