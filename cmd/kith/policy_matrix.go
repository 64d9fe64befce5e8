package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/reach"
)

type matrixFlags struct {
	objectFlags
	everywhere bool
	reach.Query
}

// policyMatrixCommand is `kith policy matrix`.
func (c console) policyMatrixCommand(cluster *clusterFlags) *cobra.Command {
	f := matrixFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "matrix",
		Short: "Show who reaches whom, and why not",
		Long: fmt.Sprintf("Show who reaches whom, and why not. With --expect, the exit code is %d if a cell differs, and %d if a manifest is wrong.",
			exitDifferent, exitUsage),
		Example: c.examples(
			"policy matrix -n shop                                # in the cluster",
			"policy matrix -f policies/ -f pods.yaml --to shop/api",
			"policy matrix -f deploy/ --expect expected.txt       # in CI",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.matrix(cmd.Context(), &f) },
	}
	f.add(cmd, "table", "list", "json", "yaml")
	cmd.Flags().BoolVarP(&f.everywhere, "all-namespaces", "A", false, "Ask about the pods of all namespaces, as with -f")
	cmd.Flags().Var(&f.From, "from", "Sources, "+selectorHelp)
	cmd.Flags().Var(&f.To, "to", "Destinations, "+selectorHelp)
	cmd.Flags().Var(&f.Ports, "ports", "The destinations' `ports`, like 80/TCP,53/UDP; default those that the policies name")
	cmd.Flags().StringVar(&f.Expect, "expect", "", "Compare with a `file` that -o list or -o json wrote, or a person: lines FROM TO PORT allow|deny, "+
		"in which * stands for any text; the last line that matches a cell counts")
	completeFlag(cmd, "from", cluster.completePods)
	completeFlag(cmd, "to", cluster.completePods)
	return cmd
}

func (c console) matrix(ctx context.Context, f *matrixFlags) error {
	if f.Expect != "" && f.output.Format == "list" {
		return errors.New("--expect prints what differs: write -o table, json or yaml")
	}
	if f.live() && !f.everywhere {
		var err error
		if f.Namespace, err = f.namespace(); err != nil {
			return err
		}
	}
	found, err := f.read(ctx, c.err, f.Namespaces()...)
	if err != nil {
		return err
	}
	different, err := reach.Printer{Out: c.out, Notes: c.err, Format: f.output.Format}.Matrix(found, f.Query)
	if err == nil && different {
		return exit{code: exitDifferent}
	}
	return err
}

const selectorHelp = "`pods`: NS, NS/NAME (* stands for any text), LABELS, NS/LABELS, or an address; may be given again, or with commas"
