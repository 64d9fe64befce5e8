package main

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/internal/convert"
	"github.com/kithnet/kith/cmd/kith/manifest"
)

type convertFlags struct {
	convert.Options
	source       manifest.Source
	allowPartial bool
}

// policyConvertCommand returns the `kith policy convert` command.
func (c console) policyConvertCommand(cluster *clusterFlags) *cobra.Command {
	f := convertFlags{source: manifest.Source{Stdin: c.in}}
	cmd := &cobra.Command{
		Use:   "convert -f FILE|DIR…",
		Short: "Convert Cilium, Calico and AdminNetworkPolicy objects",
		Long: "Print NetworkPolicies and ClusterNetworkPolicies for Cilium and Calico policies, AdminNetworkPolicies and\n" +
			"BaselineAdminNetworkPolicies. Pass all policies of the cluster together. The cluster is not contacted.\n" +
			"Each policy is reported on standard error as exact, narrower (it allows less) or not convertible.\n" +
			fmt.Sprintf("The exit code is 0 if all are exact, %d if any is not, and %d if the input cannot be read.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy convert -f policies/",
			"policy convert -f cilium.yaml --pod-cidr 10.244.0.0/16 --node-cidr 192.0.2.0/24 --api-server 192.0.2.10",
		),
		Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error {
			f.source.Paths, f.source.Namespace = append(f.source.Paths, args...), cluster.overrides.Context.Namespace
			return c.convertPolicies(f)
		},
	}
	networks := func(to *[]netip.Prefix) func(string) error {
		return func(list string) error {
			for text := range strings.SplitSeq(list, ",") {
				p, err := convert.ParseNetwork(strings.TrimSpace(text))
				if err != nil {
					return err
				}
				*to = append(*to, p)
			}
			return nil
		}
	}
	cmd.Flags().StringArrayVarP(&f.source.Paths, "filename", "f", nil, filenameHelp)
	cmd.Flags().Func("pod-cidr", "The cluster's pod `CIDRs` of all IP families, for Cilium's CIDR rules and entities", networks(&f.Pods))
	cmd.Flags().Func("node-cidr", "`CIDRs` or IPs that contain all nodes and no other hosts", networks(&f.Nodes))
	cmd.Flags().Func("api-server", "The API server's endpoint `IPs` (not its ClusterIP), for the kube-apiserver entity", networks(&f.APIServers))
	cmd.Flags().BoolVar(&f.AdminAccept, "admin-accept", false, "Convert toFQDNs to Admin-tier Accept rules, which override NetworkPolicies")
	cmd.Flags().BoolVar(&f.allowPartial, "partial", false, "Print the other policies even if some are not convertible; the result may allow more traffic")
	return cmd
}

func (c console) convertPolicies(f convertFlags) error {
	if len(f.source.Paths) == 0 {
		return errors.New("specify the policies to convert with -f")
	}
	r, err := convert.Convert(f.source, f.Options)
	if err != nil {
		return err
	}
	r.Explain(c.err)
	if r.Status == convert.NotConvertible {
		fmt.Fprintln(c.err, "warning: without the policies that are not convertible, the others may allow more traffic; they are printed only with --partial")
		if !f.allowPartial {
			return exitError{code: exitDifferent}
		}
	}
	if _, err := c.out.Write(r.Manifests); err != nil {
		return fmt.Errorf("write policies: %w", err)
	}
	if r.Status != convert.Exact {
		return exitError{code: exitDifferent}
	}
	return nil
}
