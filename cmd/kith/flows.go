package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/flows"
	"github.com/kithnet/kith/policy/flow"
)

// flowsFlags choose what `kith flows` shows, and how.
type flowsFlags struct {
	cluster *clusterFlags
	node    nodeFlags
	nodes   []string
	query   flow.Query
	since   time.Duration
	denied  bool
	asked   string
	output  formatFlag
	totals  *flow.Totals // nil: records are shown one by one
}

// usualLast is how many records are shown of a time without a beginning.
const usualLast = 100

// flowsCommand is `kith flows`.
func (c console) flowsCommand(cluster *clusterFlags) *cobra.Command {
	f := flowsFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "flows",
		Short: "Show who connects to whom, what is denied, and by which policy",
		Long: "Show who connects to whom, what is denied, and by which policy: the newest records of all nodes, in the order of their times.\n" +
			fmt.Sprintf("The exit code is %d if a node does not answer.\n\n", exitNotReady) +
			"SELECTOR is a namespace, NS/NAME, LABELS, NS/LABELS, an address or a network. A * stands for any text in names.",
		Example: c.examples(
			"flows --denied -n shop              # what was denied to and from the pods of a namespace",
			"flows --follow --to data/app=db     # as it happens",
			"flows --audit --since 1h            # what policies in audit mode would have done otherwise",
			"flows --since 10m --policy shop/default-deny --output json",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("last") {
				f.query.Last = f.usualLast()
			}
			f.complete()
			return c.flows(cmd.Context(), &f)
		},
	}
	flags, q := cmd.Flags(), &f.query
	flags.BoolVar(&q.Follow, "follow", false, "Go on with new records, until Ctrl-C")
	flags.IntVar(&q.Last, "last", usualLast, "Only the newest `number` of records; 0 is all, as with --since or -o json alone. --follow alone shows none of before")
	flags.StringVar(&f.asked, "asked", "", "")
	_ = flags.MarkHidden("asked") // an error is that there is no such flag
	f.addFilter(cmd)
	f.output.add(cmd, "compact", "wide", "json")
	cmd.AddCommand(c.topCommand(cluster))
	return cmd
}

// addFilter adds the flags that choose records.
func (f *flowsFlags) addFilter(cmd *cobra.Command) {
	flags, q := cmd.Flags(), &f.query
	flags.DurationVar(&f.since, "since", 0, "Only records of this `time` until now, such as 10m")
	flags.StringVar((*string)(&q.Verdict), "verdict", "", "Only this `verdict`: allowed or denied")
	flags.BoolVar(&f.denied, "denied", false, "Only what was denied: the same as --verdict denied")
	flags.BoolVar(&q.Audit, "audit", false, "Only what would be decided otherwise if the policies in audit mode were enforced")
	flags.StringVarP(&q.Namespace, "namespace", "n", "", "Only from or to pods of this `namespace`")
	flags.StringVar(&q.Pod, "pod", "", "Only from or to this `pod`: NAME or NS/NAME")
	flags.StringVar(&q.Workload, "workload", "", "Only from or to pods of this `workload`: NAME or KIND/NAME, such as Deployment/web")
	flags.StringArrayVar(&q.From, "from", nil, "Only from what this `selector` selects; may be given again")
	flags.StringArrayVar(&q.To, "to", nil, "Only to what this `selector` selects; may be given again")
	flags.Var((*portNumber)(&q.Port), "port", "Only to this `port`, of a pod or of a Service")
	flags.StringVar(&q.Protocol, "protocol", "", "Only this `protocol`: TCP, UDP, SCTP, ICMP, ICMPv6 or a number")
	flags.StringVar(&q.Policy, "policy", "", "Only by this `policy`: NAME or NS/NAME")
	flags.BoolVar(&q.Not, "not", false, "Leave out what these match together: --namespace, --pod, --workload, --from, --to, --port, --protocol, --policy")
	flags.StringSliceVar(&f.nodes, "node", nil, "Ask only this `node`; may be given again")
	f.node.add(cmd)
	completeFlag(cmd, "verdict", cobra.FixedCompletions([]string{string(flow.Allowed), string(flow.Denied)}, cobra.ShellCompDirectiveNoFileComp))
	completeFlag(cmd, "namespace", f.cluster.completeNamespaces)
	completeFlag(cmd, "pod", f.cluster.completePods)
	completeFlag(cmd, "node", func(cmd *cobra.Command, _ []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return f.cluster.completeNodes(cmd, nil, begun)
	})
}

// portNumber is a flag of one port.
type portNumber uint16

func (p *portNumber) String() string { return strconv.Itoa(int(*p)) }

// Type is the value's name in a list of flags.
func (p *portNumber) Type() string { return "port" }

// Set takes a number.
func (p *portNumber) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 {
		return errors.New("write a number from 1 to 65535; --protocol has the protocol")
	}
	*p = portNumber(n)
	return nil
}

// usualLast is how many records are shown where no flag says it.
func (f *flowsFlags) usualLast() int {
	if f.since > 0 || f.query.Follow || f.output.Format == "json" { // a file that lacks some would mislead who reads it
		return 0
	}
	return usualLast
}

// complete makes the query what the flags mean together.
func (f *flowsFlags) complete() {
	if f.since > 0 {
		f.query.Since = time.Now().Add(-f.since)
	}
	if f.denied {
		f.query.Verdict = flow.Denied
	}
}

// check refuses what nothing can match.
func (f *flowsFlags) check() error {
	if v := f.query.Verdict; v != "" && v != flow.Allowed && v != flow.Denied {
		return fmt.Errorf("--verdict %s: write %s or %s", v, flow.Allowed, flow.Denied)
	}
	if f.since < 0 {
		return fmt.Errorf("--since %s: write how long ago, without a sign, such as 10m", f.since)
	}
	_, err := f.query.Matcher()
	return err
}

func (c console) flows(ctx context.Context, f *flowsFlags) error {
	if f.asked != "" {
		return flows.Relay(ctx, f.node.socket, f.asked, c.in, c.out)
	}
	if err := f.check(); err != nil {
		return err
	}
	if !f.node.local && f.node.alone(f.cluster) {
		fmt.Fprintf(c.err, "No kubeconfig here: these are the records of this node alone.\n")
		f.node.local = true
	}
	v := flows.View{Query: f.query, Nodes: f.nodes, Format: f.output.Format, Totals: f.totals, Out: c.out, Err: c.err}
	if f.node.local {
		err := v.Local(ctx, f.node.socket)
		if err != nil && ctx.Err() == nil {
			return exit{exitNotReady, err}
		}
		return nil
	}
	k, err := f.cluster.connect()
	if err != nil {
		return err
	}
	complete, err := v.Cluster(ctx, k)
	if err == nil && !complete {
		return exit{code: exitNotReady}
	}
	return err
}
