package cli

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/suggest"
)

// policySuggestFlags are the flags and arguments of `kith policy suggest`.
type policySuggestFlags struct {
	objectFlags
	flowSourceFlags
	suggestTargetFlags
	ingress, egress, includeRare bool
	includeDenied                bool
	clients                      []string // --from
	nodeCIDRs                    []netip.Prefix
	podRange                     []netip.Prefix // --pod-cidr, unless it has its default
	nodeFirewall                 bool
	useAddresses                 bool
	unit                         string // --by
}

// policySuggestCommand returns the `kith policy suggest` command.
func (c console) policySuggestCommand(cluster *clusterFlags) *cobra.Command {
	f := policySuggestFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "suggest NAME...",
		Short: "Generate least-privilege policies from recorded connections",
		Long: "Print least-privilege policies for kubectl apply that allow the recorded connections and deny all others. Nothing is\n" +
			"applied. One-off and suspicious connections are excluded and listed on standard error, with the period that the records\n" +
			"cover. With the traffic history, read access to the namespace is enough.\n" +
			"Start with --by namespace, which is safe for failovers. Policies by workload for a whole namespace replace its result.\n" +
			"With -A, it also prints a floor of Baseline policies that isolates later namespaces.\n" +
			"With --node-firewall, draft a NodeFirewall from the nodes' listening sockets, hostPorts and Services instead.\n" +
			fmt.Sprintf("The exit code is %d if the records have gaps or cannot decide a rule, and %d if nothing could be generated.", exitNotReady, exitUsage),
		Example: c.examples(
			"policy suggest -A --by namespace --ingress            # isolate each namespace from the others",
			"policy suggest shop --by namespace --denied --from ops/backup",
			"policy suggest shop                                   # all workloads of a namespace",
			"policy suggest -n shop deploy/web svc/api --since 24h --ingress",
			"policy suggest shop --flows week.json -f deploy/      # without a cluster; kith flows --last 0 -o json wrote the first file",
			"policy suggest --node-firewall -l role=edge           # for the nodes with this label",
		),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if f.unit != "workload" && f.unit != "namespace" {
				return fmt.Errorf("--by %q: use workload or namespace", f.unit)
			}
			if f.nodeFirewall {
				return c.suggestFirewall(cmd, &f, args)
			}
			if cmd.Flags().Changed("pod-cidr") {
				if f.podRange, err = f.parsePodCIDRs(); err != nil {
					return err
				}
			}
			if err := f.parseTargets(cmd.Context(), args); err != nil {
				return err
			}
			return c.suggestPolicies(cmd.Context(), &f)
		},
	}
	f.objectFlags.register(cmd, "yaml", "json")
	f.flowSourceFlags.register(cmd)
	cmd.Flag("allow-gaps").Usage = "Report gaps in the records and undecided rules, but do not fail because of them"
	cmd.Flag("pod-cidr").Usage = "`CIDRs` of all current and future pods, which ipBlocks leave out instead of an estimate; also for placeholder IPs"
	cmd.Args = nil // positional arguments are workloads here, not files
	f.suggestTargetFlags.register(cmd, cluster)
	cmd.Flags().StringVar(&f.unit, "by", "workload", "The `unit` that gets a policy: workload, or namespace to allow everything inside it")
	_ = cmd.RegisterFlagCompletionFunc("by", cobra.FixedCompletions([]string{"workload", "namespace"}, cobra.ShellCompDirectiveNoFileComp))
	cmd.Flags().BoolVar(&f.ingress, "ingress", false, "Generate only ingress rules")
	cmd.Flags().BoolVar(&f.egress, "egress", false, "Generate only egress rules")
	cmd.Flags().BoolVar(&f.useAddresses, "addresses", false, "Use IPs instead of domain names and the API server peer, which other network plugins do not support")
	cmd.Flags().BoolVar(&f.includeRare, "rare", false, "Also allow connections that were recorded only once")
	cmd.Flags().BoolVar(&f.includeDenied, "denied", false, "Also allow connections that are denied")
	cmd.Flags().StringArrayVar(&f.clients, "from", nil, "Limit --denied to this `client`: a namespace, workload, IP or CIDR; may be repeated")
	cmd.Flags().Func("node-cidr", "`CIDRs` that contain all current and future nodes, for clients and servers on nodes", networkList(&f.nodeCIDRs))
	cmd.Flags().BoolVar(&f.nodeFirewall, "node-firewall", false, "Draft a NodeFirewall from the ports that the nodes expose; -l then selects nodes")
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
	in, err := f.readInput(ctx, c.err)
	if err != nil {
		return err
	}
	if err := in.CheckAgents(); err != nil && !f.allowGaps {
		return err
	}
	if err := f.resolveTargets(ctx, in.Manifests, in.Traffic.Records); err != nil {
		return err
	}
	q := suggest.Request{Targets: f.targets, Directions: f.directions(), IncludeRare: f.includeRare, IncludeDenied: f.includeDenied, NodeCIDRs: f.nodeCIDRs, ByAddress: f.useAddresses}
	q.PodCIDRs, q.ByNamespace = f.podRange, f.unit == "namespace"
	q.WithFloor = q.ByNamespace && f.allNamespaces && f.labelSelector == "" && len(f.targetNames) == 0
	for _, client := range f.clients {
		if err := f.addClient(ctx, in, client, &q); err != nil {
			return fmt.Errorf("--from %s: %w", client, err)
		}
	}
	if q.ByNamespace && slices.Contains(q.Directions, policy.Ingress) && f.usesCluster() {
		if err := in.ReadAccounts(ctx, f.resolver.Client); err != nil {
			return err
		}
	}
	result, text, err := in.Generate(q, f.output.Format)
	if err != nil {
		return err
	}
	if f.allNamespaces && q.ByNamespace {
		result.Notes = append(result.Notes, in.EmptyNamespaceNotes(q.Targets, result)...)
	}
	if q.ByNamespace && len(q.Targets) == 1 && !slices.Contains(q.Directions, policy.Egress) { // the namespace admits its own pods anyway
		in.Traffic.IgnoreStartupGaps()
	}
	in.PrintSummary(c.err, "", result)
	if _, err := c.out.Write(text); err != nil {
		return fmt.Errorf("write policies: %w", err)
	}
	failsOnGaps := in.HasGaps() && !f.allowGaps
	if failsOnGaps {
		fmt.Fprintln(c.err, gapsAdvice)
	}
	switch {
	case result.AllowedCount == 0 && len(result.Policies) == 0:
		return exitError{code: exitUsage}
	case failsOnGaps, len(result.OpenQuestions) > 0 && !f.allowGaps:
		return exitError{code: exitNotReady}
	}
	return nil
}

// readInput reads the objects and the recorded connections of the targets' namespaces. It prints warnings about
// manifest files to notes.
func (f *policySuggestFlags) readInput(ctx context.Context, notes io.Writer) (suggestcmd.Input, error) {
	if f.usesCluster() {
		source, err := f.sourceFor(ctx, names.Catalog{})
		if err != nil {
			return suggestcmd.Input{}, err
		}
		return suggestcmd.ReadCluster(ctx, f.resolver.Client, source)
	}
	found, err := f.readObjects(ctx, notes)
	if err != nil {
		return suggestcmd.Input{}, err
	}
	source, err := f.sourceFor(ctx, found.Catalog)
	if err != nil {
		return suggestcmd.Input{}, err
	}
	return suggestcmd.ReadTraffic(ctx, nil, found, source)
}

// sourceFor returns the source of connections, limited to the targets' namespaces unless any namespace may match.
func (f *policySuggestFlags) sourceFor(ctx context.Context, known names.Catalog) (cluster.FlowSource, error) {
	source := f.FlowSource
	all, err := f.parseNames(ctx, known)
	for _, n := range all {
		if n.SingleNamespace() == "" {
			return f.FlowSource, nil
		}
		if !slices.Contains(source.Namespaces, n.Namespace) {
			source.Namespaces = append(source.Namespaces, n.Namespace)
		}
	}
	return source, err
}
