package cli

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

// suggestTargetFlags select the workloads that `kith policy suggest` generates policies for.
type suggestTargetFlags struct {
	targetNames   []string
	labelSelector string
	allNamespaces bool
	resolver      lookup.Resolver
	targets       []suggest.Target // set by resolveTargets
}

func suggestSyntax() names.Syntax {
	return names.Syntax{UnqualifiedKind: names.Namespace, QualifiedKind: names.Workload}
}

func (f *suggestTargetFlags) register(cmd *cobra.Command, cluster *clusterFlags) {
	cmd.Flags().StringVarP(&f.labelSelector, "selector", "l", "", "Select the workloads of the pods with these `labels`, instead of naming them")
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "Select workloads in all namespaces")
	cmd.ValidArgsFunction = cluster.completeName(suggestSyntax())
}

// parseTargets validates the names and flags.
func (f *policySuggestFlags) parseTargets(ctx context.Context, args []string) (err error) {
	explicitNamespace := f.cluster.overrides.Context.Namespace
	switch {
	case f.allNamespaces && explicitNamespace != "":
		return errors.New("-A and -n conflict: use one of them")
	case f.labelSelector != "" && len(args) > 0:
		return errors.New("-l and names conflict: use one of them, or write NAMESPACE/LABELS")
	case len(args) == 0 && f.labelSelector == "" && explicitNamespace == "" && !f.allNamespaces:
		return errors.New("specify namespaces or workloads, such as shop or shop/web")
	case len(f.clients) > 0 && !f.includeDenied:
		return errors.New("--from limits a repair to some clients: add --denied")
	case !f.usesCluster() && f.File == "":
		return errors.New("-f without --flows: manifests contain no traffic to generate policies from")
	}
	if err := f.validate(); err != nil {
		return err
	}
	for _, text := range args {
		if _, err := names.Parse(text, suggestSyntax()); err != nil {
			return fmt.Errorf("%q: %w", text, err)
		}
	}
	f.targetNames = args
	if f.resolver, err = f.nameResolver(); err != nil {
		return err
	}
	if f.allNamespaces {
		f.resolver.Namespace = "*"
	}
	_, err = f.parseNames(ctx, names.Catalog{})
	return err
}

// parseNames returns the selected names, each with a namespace.
func (f *suggestTargetFlags) parseNames(ctx context.Context, known names.Catalog) (all []names.Name, err error) {
	namespace := f.resolver.Namespace
	if f.labelSelector != "" {
		n, err := names.ParseLabels(f.labelSelector)
		if err != nil {
			return nil, fmt.Errorf("-l %s: %w", f.labelSelector, err)
		}
		return []names.Name{n.WithDefaultNamespace(namespace)}, nil
	}
	if len(f.targetNames) == 0 {
		return []names.Name{{Kind: names.Namespace, Namespace: namespace, Name: namespace}}, nil
	}
	for _, text := range f.targetNames {
		n, err := f.resolver.Parse(ctx, text, suggestSyntax(), known)
		switch {
		case err != nil:
			return nil, err
		case n.Kind == names.Node && f.resolver.Client == nil && len(known.Objects) == 0:
			// Accept the name for now. The manifests have not been read yet, and may have a namespace called node.
		case n.Kind != names.Namespace && !n.Kind.IsNamespaced():
			return nil, fmt.Errorf("%s: policies select pods, so name a namespace, workload, Service or pod", text)
		case f.allNamespaces && n.Namespace != "":
			return nil, fmt.Errorf("-A conflicts with %s, which names a namespace", text)
		}
		all = append(all, n.WithDefaultNamespace(namespace))
	}
	return all, nil
}

// resolveTargets sets targets to the selected workloads, which must have current or recorded pods.
func (f *suggestTargetFlags) resolveTargets(ctx context.Context, found manifest.Manifests, records []flow.Record) error {
	r := suggestcmd.NewTargetResolver(f.resolver, found, records)
	known := r.KnownPods
	if f.resolver.Client != nil {
		// Parse the names without a catalog, so that each keeps the namespace for which the records were read.
		known = names.Catalog{}
	}
	all, err := f.parseNames(ctx, known)
	if err != nil {
		return err
	}
	for _, n := range all {
		targets, err := r.Resolve(ctx, n)
		if err != nil {
			return err
		}
		if f.resolver.Client != nil && n.SingleNamespace() == "" {
			// Drop the targets in deleted namespaces. The records may include such targets, but their policies could
			// not be applied.
			targets = slices.DeleteFunc(targets, func(t suggest.Target) bool { return !found.Catalog.HasNamespace(t.Namespace) })
			if len(targets) == 0 {
				return fmt.Errorf("%s matches only pods of deleted namespaces", n)
			}
		}
		f.targets = append(f.targets, targets...)
	}
	return nil
}

// addClient adds a client that --from names to the request.
func (f *policySuggestFlags) addClient(ctx context.Context, in suggestcmd.Input, client string, req *suggest.Request) error {
	r := suggestcmd.NewTargetResolver(f.resolver, in.Manifests, in.Traffic.Records)
	n, err := f.resolver.Parse(ctx, client, suggestSyntax(), r.KnownPods)
	switch {
	case err != nil:
		return err
	case n.Kind == names.IP && slices.ContainsFunc(in.Cluster.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, n.Addr) }):
		return errors.New("that IP belongs to a pod, and changes with it: name the pod's workload")
	case n.Kind == names.IP:
		req.ClientCIDRs = append(req.ClientCIDRs, netip.PrefixFrom(n.Addr, n.Addr.BitLen()))
	case n.Kind == names.CIDR:
		req.ClientCIDRs = append(req.ClientCIDRs, n.Prefix)
	case n.Kind == names.Namespace || n.Kind.IsNamespaced():
		targets, err := r.Resolve(ctx, n.WithDefaultNamespace(f.resolver.Namespace))
		req.Clients = append(req.Clients, targets...)
		return err
	default:
		return errors.New("name a namespace, workload, IP or CIDR")
	}
	return nil
}
