package cli

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// flowSourceFlags select the recorded flows that a policy command evaluates.
type flowSourceFlags struct {
	cluster.FlowSource
	allowGaps bool
}

// gapsAdvice is printed if gaps in the records determine a command's exit code.
const gapsAdvice = "Connections may be missing from the records. Choose a period without gaps with --since, or accept the risk with --allow-gaps."

func (f *flowSourceFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.File, "flows", "", "Read connections from a `file` written by kith flows -o json (at most 512 MiB) instead of from the cluster")
	addSinceFlags(cmd, &f.Since, &f.SinceTime)
	cmd.Flags().BoolVar(&f.allowGaps, "allow-gaps", false, "Report gaps in the records, but do not fail because of them")
	addSourceFlag(cmd, &f.Only)
}

// validate rejects a negative --since, and a second source besides --flows.
func (f *flowSourceFlags) validate() error {
	switch {
	case f.Since < 0:
		return fmt.Errorf("--since %s: use a positive duration, such as 24h", f.Since)
	case f.File != "" && f.Only != "":
		return errors.New("--flows and --source cannot be combined")
	}
	return nil
}

// addSourceFlag registers --source.
func addSourceFlag(cmd *cobra.Command, value *cluster.Source) {
	cmd.Flags().Var((*sourceFlag)(value), "source", "Read connections only from the traffic history or only from the agents (default: each that you may read)")
	completeFlag(cmd, "source", cobra.FixedCompletions([]string{string(cluster.FromHistory), string(cluster.FromAgents)}, cobra.ShellCompDirectiveNoFileComp))
}

// sourceFlag is the value of --source.
type sourceFlag cluster.Source

func (s *sourceFlag) String() string { return string(*s) }

// Type returns the placeholder for the flag's value in help text.
func (s *sourceFlag) Type() string { return "history|agents" }

// Set selects a source.
func (s *sourceFlag) Set(text string) error {
	if source := cluster.Source(text); source != cluster.FromHistory && source != cluster.FromAgents {
		return fmt.Errorf("must be %s or %s", cluster.FromHistory, cluster.FromAgents)
	}
	*s = sourceFlag(text)
	return nil
}
