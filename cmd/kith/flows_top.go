package main

import (
	"cmp"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/flows"
	"github.com/kithnet/kith/policy/flow"
)

// defaultTopRows is the default number of rows that `kith flows top` shows.
const defaultTopRows = 20

// topCommand returns the `kith flows top` command.
func (c console) topCommand(cluster *clusterFlags) *cobra.Command {
	f, limit := flowsFlags{cluster: cluster, totals: &flow.Totals{}}, 0
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the most frequently denied connections",
		Long: `Count the flow records that the agents retain, grouped by source workload, destination workload, port and
policy. By default, only denied flows are counted. The exit code is 1 if an agent does not respond.`,
		Example: c.examples(
			"flows top --since 1h              # denials in the last hour",
			"flows top --to data --verdict allowed",
			"flows top --audit                 # flows affected by policies in audit mode",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.buildQuery(); !f.query.Audit {
				f.query.Verdict = cmp.Or(f.query.Verdict, flow.Denied)
			}
			err := c.runFlows(cmd.Context(), &f)
			if printErr := flows.PrintTop(c.out, c.err, f.totals, limit, f.output.Format); printErr != nil {
				return printErr
			}
			return err
		},
	}
	cmd.Flags().IntVar(&limit, "limit", defaultTopRows, "Maximum `number` of rows to show (0 for no limit)")
	addAlias(cmd, "most", "limit")
	f.addFilterFlags(cmd)
	f.output.register(cmd, "table", "json")
	return cmd
}
