package cli

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/convert"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
)

type convertFlags struct {
	convert.Options
	source       manifest.Source
	output       formatFlag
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
			"Each policy is reported on standard error as exact, narrower (it allows less), wider (it allows more, which\n" +
			"needs --allow-wider) or not convertible. The exit code is 0 if all are exact or wider as you allowed,\n" +
			fmt.Sprintf("%d if any is narrower or not convertible, and %d if the input cannot be read.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy convert -f policies/",
			"policy convert -f cilium.yaml --pod-cidr 10.244.0.0/16 --node-cidr 192.0.2.1,192.0.2.2",
			"policy convert -f cilium.yaml --ingress-pods traefik --allow-wider wildcards,dns-names",
		),
		Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error {
			f.source.Paths, f.source.Namespace = append(f.source.Paths, args...), cluster.overrides.Context.Namespace
			return c.convertPolicies(f)
		},
	}
	f.register(cmd)
	return cmd
}

func (f *convertFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVarP(&f.source.Paths, "filename", "f", nil, filenameHelp)
	flags.Func("pod-cidr", "The cluster's pod `CIDRs` of all IP families, for Cilium's CIDR rules and entities", networkList(&f.Pods))
	flags.Func("node-cidr", "The nodes' IPs, or `CIDRs` that contain all nodes and no other hosts", networkList(&f.Nodes))
	flags.Func("api-server", "The API server's endpoint `IPs` (not its ClusterIP), to use instead of the api-server peer", networkList(&f.APIServers))
	flags.Func("ingress-pods", "The ingress controller that replaces Cilium's, as `NAMESPACE[/SELECTOR]`; repeatable", func(text string) error {
		pods, err := convert.ParsePods(text)
		f.IngressPods = append(f.IngressPods, pods)
		return err
	})
	flags.Func("allow-wider", "The `kinds` of conversion that may allow more traffic: "+strings.Join(convert.WideningNames(), ", "), commaSeparated(func(name string) error {
		kinds, err := convert.ParseWidening(name)
		f.AllowWider = append(f.AllowWider, kinds...)
		return err
	}))
	completeFlag(cmd, "allow-wider", cobra.FixedCompletions(convert.WideningNames(), cobra.ShellCompDirectiveNoFileComp))
	flags.BoolVar(&f.AdminAccept, "admin-accept", false, "Convert toFQDNs to Admin-tier Accept rules instead of NetworkPolicy peers")
	flags.BoolVar(&f.allowPartial, "partial", false, "Print the other policies even if some are not convertible; the result may allow more traffic")
	f.output.register(cmd, string(output.YAML), string(output.JSON))
}

// networkList returns a flag parser that appends a list of CIDRs and IPs to a slice.
func networkList(to *[]netip.Prefix) func(string) error {
	return commaSeparated(func(text string) error {
		p, err := convert.ParseNetwork(text)
		*to = append(*to, p)
		return err
	})
}

// commaSeparated returns a flag parser that calls parse for each item of a list.
func commaSeparated(parse func(string) error) func(string) error {
	return func(list string) error {
		for text := range strings.SplitSeq(list, ",") {
			if err := parse(strings.TrimSpace(text)); err != nil {
				return err
			}
		}
		return nil
	}
}

func (c console) convertPolicies(f convertFlags) error {
	if len(f.source.Paths) == 0 {
		return errors.New("specify the policies to convert with -f")
	}
	r, err := convert.Convert(f.source, f.Options)
	if err != nil {
		return err
	}
	r.PrintReports(c.err)
	if r.Status == convert.NotConvertible {
		fmt.Fprintln(c.err, "warning: without the policies that are not convertible, the others may allow more traffic; they are printed only with --partial")
		if !f.allowPartial {
			r.Manifests = nil
		}
	}
	if f.output.Format == output.JSON {
		err = output.JSON.Write(c.out, r)
	} else {
		_, err = c.out.Write(r.Manifests)
	}
	switch {
	case err != nil:
		return fmt.Errorf("write policies: %w", err)
	case r.Status != convert.Exact && r.Status != convert.Wider:
		return exitError{code: exitDifferent}
	}
	return nil
}
