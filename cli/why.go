package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/why"
)

// Non-zero exit codes of `kith why`: the connection is blocked, or the result is unknown.
const (
	exitBlocked = 1
	exitUnknown = 2
)

type whyFlags struct {
	cluster *clusterFlags
	node    nodeFlags
	output  formatFlag
	suggest bool
	probe   bool
	// via is the Service, NodePort or hostPort address that this node translates to the destination.
	via netip.AddrPort
	// lookup is the request with which the CLI on another machine makes this node's agent resolve a name.
	lookup string
	// flow is the whole flow in JSON, for the fields that the CLI on another machine cannot pass as arguments.
	flow string
}

// whyCommand returns the `kith why` command.
func (c console) whyCommand(cluster *clusterFlags) *cobra.Command {
	f := whyFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "why SRC DST[:PORT[/PROTOCOL]]",
		Short: "Trace a connection through the cluster and show what blocks it",
		Long: `Trace a connection through the cluster and show what blocks it. Kith evaluates the Service and the policies, and the agents
on the path check interfaces, routes, NAT rules, firewalls, the tunnel and the listening socket. Each step is marked
✓ (verified), ✗ (blocks the connection) or ? (could not be verified, with the reason).

SRC and DST are NS/POD, deploy/NAME (or another workload), svc/NAME, NS/KIND/NAME, node/NAME, an IP address or a domain name.
PORT is a number, a port name or icmp. The source's agent resolves a domain name as the source would, with real DNS queries.

With --probe, the source's agent also attempts a real connection from the source's network namespace: a TCP handshake,
one UDP datagram or a ping, for at most 4 seconds. A conclusive outcome replaces the predicted verdict.

The exit code is 0 if the connection gets through, 1 if it is blocked, and 2 if the result is unknown.`,
		Example: c.examples(
			"why shop/web shop/api:8080",
			"why -n shop deploy/web svc/api:http",
			"why shop/web example.com:443 --suggest    # also print a policy that allows it",
			"why shop/web shop/api:8080 --probe        # also attempt a real connection",
			"why 203.0.113.7 node/worker-1:30080",
		),
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 && f.lookup == "" {
				return fmt.Errorf("specify a source and a destination, such as shop/web shop/api:8080; got %q", args)
			}
			return nil
		},
		RunE:              func(cmd *cobra.Command, args []string) error { return c.runWhy(cmd.Context(), &f, args) },
		ValidArgsFunction: cluster.completeSourceAndDestination,
	}
	cluster.addNamespaceFlag(cmd)
	cmd.PersistentFlags().Lookup("namespace").Usage = "Namespace for names that do not include one"
	f.node.register(cmd)
	cmd.Flags().BoolVar(&f.suggest, "suggest", false, "Print least-privilege NetworkPolicies that would allow a denied connection")
	cmd.Flags().BoolVar(&f.probe, "probe", false, "Attempt a real connection from the source and compare it with the prediction")
	cmd.Flags().TextVar(&f.via, "via", netip.AddrPort{}, "With --local, the Service, NodePort or hostPort `IP:PORT` that this node translates to DST")
	cmd.Flags().StringVar(&f.lookup, "lookup", "", "Make this node's agent resolve the name in a JSON request")
	cmd.Flags().Lookup("lookup").Hidden = true
	cmd.Flags().StringVar(&f.flow, "flow", "", "With --local, the whole flow in JSON")
	cmd.Flags().Lookup("flow").Hidden = true
	f.output.register(cmd, "text", "json", "yaml")
	return cmd
}

func (c console) runWhy(ctx context.Context, f *whyFlags, args []string) error {
	if f.lookup != "" {
		result, err := whycmd.LocalLookup(ctx, f.node.socket, f.lookup)
		if err != nil {
			return err
		}
		return json.NewEncoder(c.out).Encode(result)
	}
	namespace, _, err := f.cluster.clientConfig().Namespace()
	if err != nil && !f.node.local {
		if _, missing := f.cluster.connect(); missing != nil {
			return missing // this error lists the kubeconfig paths that were searched
		}
		return kubeconfigError(err)
	}
	q, err := whycmd.Parse(args[0], args[1], namespace)
	if err != nil {
		return err
	}
	if f.node.local && f.suggest {
		return errors.New("--local and --suggest conflict: suggestions need the cluster's policies")
	}
	if f.node.local {
		return c.localWhy(ctx, f, q)
	}
	if f.via.IsValid() {
		return errors.New("--via requires --local")
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	report, err := whycmd.Run(ctx, client, q)
	if errors.Is(err, why.ErrNotFound) {
		return explainNotFound(ctx, lookup.Resolver{Client: client}, q, err)
	} else if err != nil {
		return err
	}
	if f.probe {
		report.RunProbe(ctx)
	}
	if f.suggest {
		if err := report.Suggest(ctx); err != nil {
			fmt.Fprintf(c.err, "nothing to suggest: %v\n", err)
		}
	}
	return c.printWhyResult(f, report, report.Verdict, func(w io.Writer) error {
		whycmd.Print(w, report.Result)
		whycmd.PrintSuggestions(w, report.Repair)
		return nil
	})
}

// explainNotFound extends the error for an end of q that was not found with a missing namespace or a similar name,
// unless it already asks the user about one.
func explainNotFound(ctx context.Context, r lookup.Resolver, q why.Query, notFound error) error {
	message, _, _ := strings.Cut(notFound.Error(), "\n") // further lines list what could not be read
	for _, t := range []why.Target{q.From, q.To} {
		n := names.Name{Kind: cmp.Or(names.Kind(t.Kind), names.Host), Name: t.Name}.WithDefaultNamespace(t.Namespace)
		if t.Address.IsValid() || strings.HasSuffix(message, "?") || !strings.Contains(message, strings.TrimPrefix(n.Namespace+"/"+n.Name+":", "/")) {
			continue
		}
		switch e, missing := errors.AsType[*names.NotFoundError](r.Check(ctx, n)); {
		case missing && e.Missing.Kind == names.Namespace:
			return fmt.Errorf("%s: %w", message, e)
		case missing:
			return errors.New(message + names.DidYouMean(e.Similar))
		}
	}
	return notFound
}

// localWhy asks the agent on this node how its kernel handles a flow between two IP addresses.
func (c console) localWhy(ctx context.Context, f *whyFlags, q why.Query) error {
	flow, ok := q.Flow()
	if !ok {
		return errors.New("--local requires two IP addresses and a port number, such as 10.244.1.2 10.244.2.3:80/TCP")
	}
	timeout, err := f.cluster.timeout()
	if err != nil {
		return err
	}
	ctx, cancel := cluster.WithTimeout(ctx, timeout)
	defer cancel()
	flow.Via = f.via
	if err := json.Unmarshal([]byte(cmp.Or(f.flow, "{}")), &flow); err != nil {
		return fmt.Errorf("decode --flow: %w", err)
	}
	if f.probe {
		p, err := client.Probe(ctx, f.node.socket, flow)
		if err != nil {
			return err
		}
		return c.printWhyResult(f, p, whycmd.ProbeVerdict(p), func(w io.Writer) error {
			_, err := fmt.Fprintf(w, "%s: %s\n", p.Outcome, p.Detail)
			return err
		})
	}
	report, err := whycmd.Local(ctx, f.node.socket, flow)
	if err != nil {
		return err
	}
	return c.printWhyResult(f, report, report.Verdict(), func(w io.Writer) error { whycmd.PrintLocal(w, report); return nil })
}

// printWhyResult prints a result in the requested format, and returns an error with the exit code for its verdict.
func (c console) printWhyResult(f *whyFlags, result any, v why.Verdict, text func(io.Writer) error) (err error) {
	if f.output.Structured() {
		err = f.output.Write(c.out, result)
	} else {
		err = output.Buffered(c.out, text)
	}
	switch {
	case err != nil:
		return err
	case v == why.Blocked:
		return exitError{code: exitBlocked}
	case v == why.Unclear:
		return exitError{code: exitUnknown}
	}
	return nil
}
