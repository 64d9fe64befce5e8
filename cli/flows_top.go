package cli

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

// defaultTopRows is the default number of rows that `kith flows top` shows.
const defaultTopRows = 20

// topCommand returns the `kith flows top` command.
func (c console) topCommand(connection *clusterFlags) *cobra.Command {
	f, limit := flowsFlags{cluster: connection, totals: &flow.Totals{}}, 0
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the most frequently denied connections",
		Long: `Count the connections in the traffic history and in the agents' recent records, grouped by source workload,
destination workload, port and policy. By default, only denied flows are counted. With the history, read access to one
namespace is enough. The exit code is 1 if an agent does not respond or does not record.`,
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
			if f.node.local && f.topSource.Only == cluster.FromHistory {
				return errors.New("--local reads the agent on this node, so it cannot be combined with --source history")
			}
			err := c.runFlows(cmd.Context(), &f)
			if _, hasResult := errors.AsType[exitError](err); err != nil && !hasResult {
				return err
			}
			if printErr := flows.PrintTop(c.out, c.err, f.totals, limit, f.output.Format); printErr != nil {
				return printErr
			}
			return err
		},
	}
	cmd.Flags().IntVar(&limit, "limit", defaultTopRows, "Maximum `number` of rows to show (0 for no limit)")
	addAlias(cmd, "most", "limit")
	addSourceFlag(cmd, &f.topSource.Only)
	f.addFilterFlags(cmd)
	f.output.register(cmd, "table", "json")
	return cmd
}

// countInCluster counts the cluster's connections. A user who may not read all traffic histories gets that of the
// namespace in -n or in the kubeconfig.
func (f *flowsFlags) countInCluster(ctx context.Context, v flows.View, client *cluster.Client) (complete bool, err error) {
	source := f.topSource
	if source.Namespace = f.query.Namespace; source.Namespace == "" || strings.Contains(source.Namespace, "*") {
		if source.Namespace, err = f.cluster.namespace(); err != nil {
			return false, err
		}
	}
	return v.Top(ctx, client, source)
}
