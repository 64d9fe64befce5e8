package main

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/flows"
	"github.com/kithnet/kith/policy/flow"
)

// usualTop is how many sums are shown.
const usualTop = 20

// topCommand is `kith flows top`.
func (c console) topCommand(cluster *clusterFlags) *cobra.Command {
	f, most := flowsFlags{cluster: cluster, totals: &flow.Totals{}}, 0
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show who is denied most, to whom, and by which policy",
		Long: "Show who is denied most, to whom, and by which policy, over all that the nodes remember. The pods of a workload are summed up.\n" +
			fmt.Sprintf("The exit code is %d if a node does not answer.", exitNotReady),
		Example: c.examples(
			"flows top --since 1h              # of the last hour",
			"flows top --to data --verdict allowed",
			"flows top --audit                 # whom the policies in audit mode would hit",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.complete(); !f.query.Audit {
				f.query.Verdict = cmp.Or(f.query.Verdict, flow.Denied)
			}
			err := c.flows(cmd.Context(), &f)
			if printed := flows.PrintTop(c.out, c.err, f.totals, most, f.output.Format); printed != nil {
				return printed
			}
			return err
		},
	}
	cmd.Flags().IntVar(&most, "most", usualTop, "Only the largest `number` of sums; 0 is all")
	f.addFilter(cmd)
	f.output.add(cmd, "table", "json")
	return cmd
}
