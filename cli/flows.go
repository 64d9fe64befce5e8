package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
)

// flowsFlags are the flags of `kith flows` and `kith flows top`.
type flowsFlags struct {
	cluster       *clusterFlags
	node          nodeFlags
	nodes         []string
	query         flow.Query
	since         time.Duration
	sinceTime     time.Time
	labelSelector string
	allNamespaces bool
	onlyDenied    bool
	includeTests  bool
	// relayQuery is the JSON query that a remote CLI passes in the hidden flag --asked when it runs this command in the
	// agent's container.
	relayQuery string
	output     formatFlag
	totals     *flow.Totals // if non-nil, records are counted here instead of being printed
	topSource  flows.TopSource
}

// defaultLastRecords is the number of most recent records that `kith flows` shows if no flag sets another limit.
const defaultLastRecords = 100

// flowsCommand returns the `kith flows` command.
func (c console) flowsCommand(cluster *clusterFlags) *cobra.Command {
	f := flowsFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "flows",
		Short: "Show allowed and denied connections",
		Long: `Show the most recent flow records of all nodes in chronological order, with the policy that allowed or denied
each connection. The exit code is 1 if an agent does not respond.

A name is a namespace, NS/POD, deploy/NAME (or another workload), svc/NAME, NS/KIND/NAME, LABELS, NS/LABELS, node/NAME,
an IP address, a CIDR or a domain, and may contain the wildcard *. KIND/NAME is in the namespace of -n or the kubeconfig.
The exit code is 2 if a name is neither in the cluster nor in any record.`,
		Example: c.examples(
			"flows --denied -n shop              # denied flows to and from a namespace",
			"flows -f --to data/svc/db           # stream new flows",
			"flows --audit --since 1h            # verdicts that policies in audit mode would change",
			"flows --firewall --port 30080       # outside clients that a NodeFirewall denies",
			"flows --resets -n shop              # TCP connections that Kith reset, and why",
			"flows --since 10m --policy shop/default-deny --output json",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("last") {
				f.query.Last = f.defaultRecordLimit()
			}
			f.buildQuery()
			return c.runFlows(cmd.Context(), &f)
		},
	}
	flags, q := cmd.Flags(), &f.query
	flags.BoolVarP(&q.Follow, "follow", "f", false, "Stream new records until interrupted; shows no earlier records without --last or --since")
	flags.IntVar(&q.Last, "last", defaultLastRecords, "Maximum `number` of recent records to show (0 for no limit, the default with --since or -o json)")
	flags.BoolVar(&q.Resets, "resets", false, "Show the TCP resets that Kith sent and their causes, instead of allowed and denied flows")
	flags.StringVar(&f.relayQuery, "asked", "", "")
	_ = flags.MarkHidden("asked") // fails only if the flag does not exist
	f.addFilterFlags(cmd)
	f.output.register(cmd, "compact", "wide", "json")
	cmd.AddCommand(c.topCommand(cluster))
	return cmd
}

// addFilterFlags registers the flags that filter flow records.
func (f *flowsFlags) addFilterFlags(cmd *cobra.Command) {
	flags, q := cmd.Flags(), &f.query
	addSinceFlags(cmd, &f.since, &f.sinceTime)
	flags.StringVar((*string)(&q.Verdict), "verdict", "", "Filter by `verdict`: allowed or denied")
	flags.BoolVar(&f.onlyDenied, "denied", false, "Show only denied flows (same as --verdict denied)")
	flags.BoolVar(&q.Audit, "audit", false, "Show only flows whose verdict would change if the policies in audit mode were enforced")
	flags.BoolVar(&q.Firewall, "firewall", false, "Show what NodeFirewalls deny or audit, instead of the flows of pods")
	flags.StringVarP(&q.Namespace, "namespace", "n", "", "Filter by source or destination `namespace`")
	flags.BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "Match names such as deploy/web in all namespaces")
	flags.StringVarP(&f.labelSelector, "selector", "l", "", "Filter by the `labels` of the source or destination pod")
	flags.StringVar(&q.Pod, "pod", "", "Filter by source or destination `pod`: POD, NS/POD, or another name such as svc/db")
	flags.StringVar(&q.Workload, "workload", "", "Filter by source or destination `workload`: NAME, KIND/NAME or NS/KIND/NAME, such as deploy/web")
	flags.StringArrayVar(&q.From, "from", nil, "Filter by source `name` (repeatable)")
	flags.StringArrayVar(&q.To, "to", nil, "Filter by destination `name` (repeatable)")
	flags.Var((*portNumber)(&q.Port), "port", "Filter by the destination `port` of the pod or Service")
	flags.StringVar(&q.Protocol, "protocol", "", "Filter by `protocol`: TCP, UDP, SCTP, ICMP, ICMPv6 or a number")
	flags.StringVar(&q.Policy, "policy", "", "Filter by `policy`: NAME or NS/NAME")
	flags.BoolVar(&q.Not, "not", false, "Invert the combined filter of --namespace, --pod, --workload, --selector, --from, --to, --port, --protocol and --policy")
	flags.StringSliceVar(&f.nodes, "node", nil, "Query only this `node` (repeatable)")
	addIncludeTestsFlag(cmd, &f.includeTests)
	f.node.register(cmd)
	completeFlag(cmd, "verdict", cobra.FixedCompletions([]string{string(flow.Allowed), string(flow.Denied)}, cobra.ShellCompDirectiveNoFileComp))
	completeFlag(cmd, "namespace", f.cluster.completeNamespaces)
	completeFlag(cmd, "pod", f.cluster.completeName(names.Syntax{UnqualifiedKind: names.Pod}))
	completeFlag(cmd, "workload", f.cluster.completeName(names.Syntax{UnqualifiedKind: names.Workload, QualifiedKind: names.Workload}))
	completeFlag(cmd, "from", f.cluster.completeName(names.Syntax{UnqualifiedKind: names.Namespace}))
	completeFlag(cmd, "to", f.cluster.completeName(names.Syntax{UnqualifiedKind: names.Namespace}))
	completeFlag(cmd, "node", func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return f.cluster.completeNodes(cmd, nil, prefix)
	})
}

func addIncludeTestsFlag(cmd *cobra.Command, value *bool) {
	cmd.Flags().BoolVar(value, "include-tests", false, "Also show the flows of deleted 'kith test' namespaces")
}

// portNumber is the value of a flag that takes one port number.
type portNumber uint16

func (p *portNumber) String() string { return strconv.Itoa(int(*p)) }

// Type returns the placeholder for the flag's value in help text.
func (p *portNumber) Type() string { return "port" }

// Set parses a port number from 1 to 65535.
func (p *portNumber) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 {
		return errors.New("must be a number from 1 to 65535; use --protocol for the protocol")
	}
	*p = portNumber(n)
	return nil
}

// defaultRecordLimit returns the record limit to use if --last is not set. Zero means no limit.
func (f *flowsFlags) defaultRecordLimit() int {
	// JSON output is typically exported for other commands, which could not tell that it had been truncated.
	if f.since > 0 || f.query.Follow || f.output.Format == "json" {
		return 0
	}
	return defaultLastRecords
}

// buildQuery applies --since and --denied to the query.
func (f *flowsFlags) buildQuery() {
	f.query.Since = cluster.FlowSource{Since: f.since, SinceTime: f.sinceTime}.Start()
	if f.onlyDenied && f.query.Verdict == "" {
		f.query.Verdict = flow.Denied
	}
}

// validate rejects conflicting flags, and values that no record can match.
func (f *flowsFlags) validate() error {
	switch v := f.query.Verdict; {
	case v == flow.Reset:
		return errors.New("--verdict reset: use kith flows --resets")
	case v != "" && v != flow.Allowed && v != flow.Denied:
		return fmt.Errorf("--verdict %s: must be %s or %s", v, flow.Allowed, flow.Denied)
	case f.onlyDenied && v == flow.Allowed:
		return errors.New("--denied and --verdict allowed conflict: use one of them")
	case f.since < 0:
		return fmt.Errorf("--since %s: must be a positive duration such as 10m", f.since)
	case f.allNamespaces && f.query.Namespace != "":
		return errors.New("-A and -n conflict: use one of them")
	case f.query.Firewall && f.query.Namespace+f.query.Pod+f.query.Workload+f.labelSelector != "":
		return errors.New("the records of --firewall name no pods: filter them with --from, --to, --port, --policy or --node")
	case f.query.Firewall && f.topSource.Only == cluster.FromHistory:
		return errors.New("--firewall and --source history conflict: only the agents have these records")
	case f.query.Resets && (v != "" || f.query.Audit || f.query.Firewall || f.query.Policy != ""):
		return errors.New("--resets cannot be combined with --verdict, --denied, --audit, --policy or --firewall")
	case f.node.local && len(f.nodes) > 0:
		return errors.New("--local and --node conflict: --local queries only the agent on this machine")
	}
	return nil
}

// nameResolver connects to the cluster, unless --local is set, and returns the resolver for the filters' names.
func (f *flowsFlags) nameResolver(ctx context.Context) (r lookup.Resolver, err error) {
	r.Namespace = f.query.Namespace
	if f.node.local {
		r.IsRecordedNamespace = func(name string) bool { return flows.HasLocalRecord(ctx, f.node.socket, name) }
		return r, nil
	}
	if r.Client, err = f.cluster.connect(); err == nil && r.Namespace == "" && !f.allNamespaces {
		r.Namespace, err = f.cluster.namespace()
	}
	return r, err
}

func (c console) runFlows(ctx context.Context, f *flowsFlags) error {
	if f.relayQuery != "" {
		return flows.Relay(ctx, f.node.socket, f.relayQuery, c.in, c.out)
	}
	if err := f.validate(); err != nil {
		return err
	}
	if !f.node.local && len(f.nodes) == 0 && f.node.hasOnlyLocalAgent(f.cluster) {
		fmt.Fprintf(c.err, "No kubeconfig found: showing the flows of this node only.\n")
		f.node.local = true
	}
	v := flows.View{Query: f.query, Labels: f.labelSelector, Nodes: f.nodes, Format: f.output.Format, IncludeTests: f.includeTests, Totals: f.totals, Out: c.out, Err: c.err}
	resolver, err := f.nameResolver(ctx)
	if err != nil {
		return err
	}
	if err := v.Resolve(ctx, resolver); err != nil {
		return err
	}
	if f.node.local {
		err := v.ShowLocal(ctx, f.node.socket)
		if err != nil && ctx.Err() == nil {
			return exitError{exitNotReady, err}
		}
		return nil
	}
	v.NoteFirewallRecords(ctx, resolver.Client)
	var complete bool
	if f.totals != nil && !f.query.Firewall {
		complete, err = f.countInCluster(ctx, v, resolver.Client)
	} else {
		complete, err = v.ShowCluster(ctx, resolver.Client)
	}
	if err == nil && !complete {
		return exitError{code: exitNotReady}
	}
	return err
}
