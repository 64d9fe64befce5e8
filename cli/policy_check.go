package cli

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/matrixcmd"
)

type checkFlags struct {
	objectFlags
	matrixcmd.CheckQuery
}

// policyCheckCommand returns the `kith policy check` command.
//
// The verdict is unknown if an outside client is denied but a Service forwards it through nodes that are admitted, or
// if the pod's Node is not in the input. Without any Node in the input, each ipBlock may admit nodes. It is also
// unknown for a query to a node's secondary address, which may be NodeLocal DNSCache's, from a pod that may use the
// cluster's DNS.
func (c console) policyCheckCommand(cluster *clusterFlags) *cobra.Command {
	f := checkFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "check --from NAME --to NAME --port PORT",
		Short: "Check whether policies allow a connection",
		Long: `Check whether policies allow a connection, and show the deciding policy and rule for egress and ingress.
The exit code is 0 even if the connection is denied. The verdict is unknown for an outside client that passes only through
other nodes, or that may be the pod's own node, and for a query that NodeLocal DNSCache may answer.

NAME is POD, NS/POD, deploy/NAME (or another workload), svc/NAME, NS/KIND/NAME, labels, node/NAME, an IP address or,
for the destination, a domain. For a Service, PORT is the Service's port.`,
		Example: c.examples(
			"policy check -n shop --from deploy/web --to svc/api --port 80/TCP    # in the cluster",
			"policy check -f policies/ -f pods.yaml --from shop/web --to 203.0.113.7 --port 443",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runPolicyCheck(cmd.Context(), f) },
	}
	f.register(cmd, "table", "json", "yaml")
	cmd.Flags().StringVar(&f.From, "from", "", "The `name` of the source")
	cmd.Flags().StringVar(&f.To, "to", "", "The `name` of the destination")
	cmd.Flags().Var(&f.Ports, "port", "Destination `port`, such as 80/TCP")
	completeFlag(cmd, "from", cluster.completeName(matrixcmd.CheckSyntax()))
	completeFlag(cmd, "to", cluster.completeName(matrixcmd.CheckSyntax()))
	return cmd
}

func (c console) runPolicyCheck(ctx context.Context, f checkFlags) error {
	switch {
	case f.From == "" || f.To == "":
		return errors.New("--from and --to are required")
	case len(f.Ports) == 0:
		return errors.New("--port is required, for example 80/TCP")
	}
	var err error
	if f.Resolver, err = f.nameResolver(); err != nil {
		return err
	}
	found, err := f.readObjects(ctx, c.err, f.Namespaces(ctx)...)
	if err != nil {
		return err
	}
	return matrixcmd.Printer{Out: c.out, Notes: c.err, Format: f.output.Format}.Check(ctx, found, f.CheckQuery)
}
