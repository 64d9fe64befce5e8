package cli

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/names"
)

// completeFlag registers shell completion for a flag's values. It panics if cmd has no such flag.
func completeFlag(cmd *cobra.Command, flag string, values cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, values); err != nil {
		panic(err)
	}
}

// completeKubeconfigNames registers completion of --context, --cluster and --user from the kubeconfig.
func (f *clusterFlags) completeKubeconfigNames(cmd *cobra.Command) {
	from := func(names func(*clientcmdapi.Config) []string) cobra.CompletionFunc {
		return func(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
			config, err := f.loadingRules.Load()
			if err != nil {
				return nil, cobra.ShellCompDirectiveError
			}
			return names(config), cobra.ShellCompDirectiveNoFileComp
		}
	}
	completeFlag(cmd, "context", from(func(c *clientcmdapi.Config) []string { return slices.Sorted(maps.Keys(c.Contexts)) }))
	completeFlag(cmd, "cluster", from(func(c *clientcmdapi.Config) []string { return slices.Sorted(maps.Keys(c.Clusters)) }))
	completeFlag(cmd, "user", from(func(c *clientcmdapi.Config) []string { return slices.Sorted(maps.Keys(c.AuthInfos)) }))
}

// completeResource returns the names of a resource's objects in the cluster as completions.
func (f *clusterFlags) completeResource(cmd *cobra.Command, r cluster.Resource) ([]cobra.Completion, cobra.ShellCompDirective) {
	client, err := f.connect()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	found, err := client.Names(cmd.Context(), r)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

func (f *clusterFlags) completeNodes(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return f.completeResource(cmd, cluster.Nodes)
}

func (f *clusterFlags) completeNamespaces(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return f.completionResolver(cmd).Namespaces(cmd.Context()), cobra.ShellCompDirectiveNoFileComp
}

// completeName returns the completion of a name in syntax s.
func (f *clusterFlags) completeName(s names.Syntax) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		all, directive := f.completionResolver(cmd).Complete(cmd.Context(), prefix, s), cobra.ShellCompDirectiveNoFileComp
		if slices.ContainsFunc(all, func(name string) bool { return strings.HasSuffix(name, "/") }) {
			directive |= cobra.ShellCompDirectiveNoSpace
		}
		return all, directive
	}
}

// completionResolver returns a resolver for the flags that have been typed so far. Without a usable kubeconfig, it
// finds no objects.
func (f *clusterFlags) completionResolver(cmd *cobra.Command) (r lookup.Resolver) {
	r.Client, _ = f.connect()
	r.Namespace, _ = f.namespace()
	if explicit, _ := cmd.Flags().GetString("namespace"); explicit != "" {
		r.Namespace = explicit
	}
	if all, _ := cmd.Flags().GetBool("all-namespaces"); all {
		r.Namespace = ""
	}
	return r
}

// completeSourceAndDestination completes the two positional arguments that name the ends of a connection.
func (f *clusterFlags) completeSourceAndDestination(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 1 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return f.completeName(names.Syntax{UnqualifiedKind: names.Host})(cmd, args, prefix)
}
