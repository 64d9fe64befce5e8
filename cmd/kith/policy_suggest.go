package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/suggest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/least"
)

// policySuggestFlags are the flags and arguments of `kith policy suggest`.
type policySuggestFlags struct {
	objectFlags
	flowSourceFlags
	suggestTargetFlags
	ingress, egress, includeRare bool
	useAddresses                 bool
}

// policySuggestCommand returns the `kith policy suggest` command.
func (c console) policySuggestCommand(cluster *clusterFlags) *cobra.Command {
	f := policySuggestFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "suggest NAME...",
		Short: "Generate least-privilege policies from recorded connections",
		Long: "Print least-privilege policies for kubectl apply that allow the recorded connections and deny all others. Nothing is\n" +
			"applied. One-off and suspicious connections are excluded and listed on standard error.\n" +
			fmt.Sprintf("The exit code is %d and nothing is generated if an agent does not respond.", exitUsage),
		Example: c.examples(
			"policy suggest shop                                   # all workloads of a namespace",
			"policy suggest -n shop deploy/web svc/api --since 24h --ingress",
			"policy suggest shop --flows week.json -f deploy/      # without a cluster; kith flows --last 0 -o json wrote the first file",
		),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := f.parseTargets(cmd.Context(), args); err != nil {
				return err
			}
			return c.suggestPolicies(cmd.Context(), &f)
		},
	}
	f.objectFlags.register(cmd, "yaml", "json")
	f.flowSourceFlags.register(cmd)
	cmd.Args = nil // positional arguments are workloads here, not files
	f.suggestTargetFlags.register(cmd, cluster)
	cmd.Flags().BoolVar(&f.ingress, "ingress", false, "Generate only ingress rules")
	cmd.Flags().BoolVar(&f.egress, "egress", false, "Generate only egress rules")
	cmd.Flags().BoolVar(&f.useAddresses, "addresses", false, "Use IPs instead of domain names, which require permission to create a ClusterNetworkPolicy")
	cmd.Flags().BoolVar(&f.includeRare, "rare", false, "Also allow connections that were recorded only once")
	return cmd
}

// directions returns the directions that --ingress and --egress select, or both if neither is set.
func (f *policySuggestFlags) directions() (all []policy.Direction) {
	if f.ingress || !f.egress {
		all = append(all, policy.Ingress)
	}
	if f.egress || !f.ingress {
		all = append(all, policy.Egress)
	}
	return all
}

func (c console) suggestPolicies(ctx context.Context, f *policySuggestFlags) error {
	notes := c.err
	if f.usesCluster() {
		notes = io.Discard // warnings about the input are useful only for manifest files
	}
	found, err := f.readObjects(ctx, notes)
	if err != nil {
		return err
	}
	records, err := f.loadRecords(ctx)
	if err != nil {
		return err
	}
	if err := f.resolveTargets(ctx, found, records); err != nil {
		return err
	}
	result, text, err := suggest.Generate(least.Question{
		Cluster: found.Cluster, Records: records, Targets: f.targets, Directions: f.directions(), Rare: f.includeRare, ByAddress: f.useAddresses,
	}, f.output.Format)
	if err != nil {
		return err
	}
	suggest.Explain(c.err, "", result)
	if _, err := c.out.Write(text); err != nil {
		return fmt.Errorf("write policies: %w", err)
	}
	return nil
}

// loadRecords returns the recorded flows, from the --flows file or from the agents.
func (f *policySuggestFlags) loadRecords(ctx context.Context) ([]flow.Record, error) {
	var k *cluster.Client
	if f.File == "" {
		var err error
		if k, err = f.cluster.connect(); err != nil {
			return nil, err
		}
	}
	return suggest.CompleteRecords(ctx, k, f.FlowSource)
}
