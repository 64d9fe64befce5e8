package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/internal/trace"
	"github.com/kithnet/kith/policy/why"
)

// The exit codes of `kith why`, besides 0.
const (
	exitStopped = 1
	exitUnclear = 2
)

type whyFlags struct {
	cluster *clusterFlags
	node    nodeFlags
	output  formatFlag
	suggest bool
}

// whyCommand is `kith why`.
func (c console) whyCommand(cluster *clusterFlags) *cobra.Command {
	f := whyFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "why SRC DST[:PORT[/PROTOCOL]]",
		Short: "Follow one connection through the cluster, and say what stops it",
		Long: "Follow one connection through the cluster, and say what stops it: Service, policies, what the kernels of both nodes hold, tunnel,\n" +
			"pod. Both ends are NS/POD, deploy/NAME (or another workload), svc/NAME, node/NAME, an address or a domain name. The port is a\n" +
			"number, a name, or icmp. The exit code is 0 if the connection gets through, 1 if something stops it, and 2 if nobody can tell.",
		Example: c.examples(
			"why shop/web shop/api:8080",
			"why -n shop deploy/web svc/api:http",
			"why shop/web example.com:443 --suggest    # and what would allow it",
			"why 203.0.113.7 node/worker-1:30080",
		),
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return fmt.Errorf("name both ends, like shop/web shop/api:8080, got %q", args)
			}
			return nil
		},
		RunE:              func(cmd *cobra.Command, args []string) error { return c.why(cmd.Context(), &f, args) },
		ValidArgsFunction: cluster.completeTwoPods,
	}
	cluster.addNamespace(cmd)
	cmd.PersistentFlags().Lookup("namespace").Usage = "The namespace of what is named without one"
	f.node.add(cmd)
	cmd.Flags().BoolVar(&f.suggest, "suggest", false, "Print the smallest policies that would allow what policies deny")
	f.output.add(cmd, "text", "json", "yaml")
	return cmd
}

func (c console) why(ctx context.Context, f *whyFlags, args []string) error {
	namespace, _, err := f.cluster.config().Namespace()
	if err != nil && !f.node.local {
		if _, missing := f.cluster.connect(); missing != nil {
			return missing // it names the files
		}
		return noCluster(err)
	}
	q, err := trace.Parse(args[0], args[1], namespace)
	if err != nil {
		return err
	}
	if f.node.local {
		return c.localWhy(ctx, f, q)
	}
	k, err := f.cluster.connect()
	if err != nil {
		return err
	}
	shown, err := trace.Run(ctx, k, q)
	if err != nil {
		return err
	}
	if f.suggest {
		if err := shown.Suggest(); err != nil {
			fmt.Fprintf(c.err, "nothing to suggest: %v\n", err)
		}
	}
	return c.showWhy(f.output.Format, shown)
}

// localWhy asks the agent of this node what its kernel does with a flow between two addresses.
func (c console) localWhy(ctx context.Context, f *whyFlags, q why.Question) error {
	flow, ok := q.Flow()
	if !ok {
		return errors.New("--local: name two addresses and the port's number, like 10.244.1.2 10.244.2.3:80/TCP")
	}
	timeout, err := f.cluster.timeout()
	if err != nil {
		return err
	}
	ctx, cancel := cluster.WithTimeout(ctx, timeout)
	defer cancel()
	said, err := trace.Local(ctx, f.node.socket, flow)
	if err != nil {
		return err
	}
	if f.output.Structured() {
		err = f.output.Write(c.out, said)
	} else {
		err = output.Buffered(c.out, func(w io.Writer) error { trace.PrintLocal(w, said); return nil })
	}
	if err == nil && !said.Passes {
		err = exit{code: exitStopped}
	}
	return err
}

func (c console) showWhy(format output.Format, r trace.Report) error {
	var err error
	if format.Structured() {
		err = format.Write(c.out, r)
	} else {
		err = output.Buffered(c.out, func(w io.Writer) error {
			trace.Print(w, r.Result)
			return trace.PrintSuggestions(w, r.Suggested)
		})
	}
	switch {
	case err != nil:
		return err
	case r.Verdict == why.Stops:
		return exit{code: exitStopped}
	case r.Verdict == why.Unclear:
		return exit{code: exitUnclear}
	}
	return nil
}
