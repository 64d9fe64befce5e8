package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/matrixcmd"
	"github.com/kithnet/kith/internal/names"
)

type matrixFlags struct {
	objectFlags
	allNamespaces bool
	matrixcmd.Query
}

// policyMatrixCommand returns the `kith policy matrix` command.
func (c console) policyMatrixCommand(cluster *clusterFlags) *cobra.Command {
	f := matrixFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "matrix",
		Short: "Show which pods can connect to each other",
		Long: fmt.Sprintf("Show which pods can connect to each other, and which policies deny the other connections.\nWith --expect, the exit code is %d if a verdict differs, and %d if a manifest is invalid.",
			exitDifferent, exitUsage),
		Example: c.examples(
			"policy matrix -n shop                                # in the cluster",
			"policy matrix -f policies/ -f pods.yaml --to shop/api",
			"policy matrix -f deploy/ --expect expected.txt       # in CI",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runPolicyMatrix(cmd.Context(), &f) },
	}
	f.register(cmd, "table", "list", "json", "yaml")
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "Include the pods of all namespaces (the default with -f)")
	cmd.Flags().Var(&f.From, "from", "Source "+selectorHelp)
	cmd.Flags().Var(&f.To, "to", "Destination "+selectorHelp)
	cmd.Flags().Var(&f.Ports, "ports", "Destination `ports`, such as 80/TCP,53/UDP (default: the ports in the policies)")
	cmd.Flags().StringVar(&f.Expect, "expect", "", "Compare with a `file` of at most 32 MiB: the output of -o list or -o json, or lines FROM TO PORT allow|deny, "+
		"where * is a wildcard and the last matching line applies")
	completeFlag(cmd, "from", cluster.completeName(names.Syntax{UnqualifiedKind: names.Namespace}))
	completeFlag(cmd, "to", cluster.completeName(names.Syntax{UnqualifiedKind: names.Namespace}))
	return cmd
}

func (c console) runPolicyMatrix(ctx context.Context, f *matrixFlags) error {
	if f.Expect != "" && f.output.Format == "list" {
		return errors.New("--expect does not support -o list: use -o table, json or yaml")
	}
	r, err := f.nameResolver()
	if err != nil {
		return err
	}
	var services []names.ServiceSpec
	if f.usesCluster() {
		if f.allNamespaces {
			r.Namespace = ""
		}
		f.Namespace = r.Namespace
		if services, err = f.LookUpNames(ctx, r); err != nil {
			return err
		}
	}
	found, err := f.readObjects(ctx, c.err, f.Namespaces()...)
	if err != nil {
		return err
	}
	found.Catalog.Services = append(found.Catalog.Services, services...)
	printer := matrixcmd.Printer{Out: c.out, Notes: c.err, Format: f.output.Format}
	f.Resolver = r
	different, err := printer.Matrix(ctx, found, f.Query)
	if err == nil && different {
		return exitError{code: exitDifferent}
	}
	return err
}

const selectorHelp = "`pods`: NS, NS/POD, NS/KIND/NAME (* is a wildcard), LABELS, NS/LABELS, or an IP; repeatable or comma-separated"
