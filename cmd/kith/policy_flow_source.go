package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// flowSourceFlags select the recorded flows that a policy command evaluates.
type flowSourceFlags struct{ cluster.FlowSource }

func (f *flowSourceFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.File, "flows", "", "Read connections from a `file` written by kith flows -o json (at most 512 MiB) instead of from the agents")
	addSinceFlags(cmd, &f.Since, &f.SinceTime)
}

// validate rejects a negative --since.
func (f *flowSourceFlags) validate() error {
	if f.Since < 0 {
		return fmt.Errorf("--since %s: use a positive duration, such as 24h", f.Since)
	}
	return nil
}
