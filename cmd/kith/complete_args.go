package main

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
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
	k, err := f.connect()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	found, err := k.Names(cmd.Context(), r)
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
	return f.completeResource(cmd, cluster.Namespaces)
}

// completePods completes NS/POD in two steps: first the namespace, then the pod.
func (f *clusterFlags) completePods(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	namespace, _, hasNamespace := strings.Cut(prefix, "/")
	if !hasNamespace {
		all, directive := f.completeResource(cmd, cluster.Namespaces)
		for i := range all {
			all[i] += "/"
		}
		return all, directive | cobra.ShellCompDirectiveNoSpace
	}
	all, directive := f.completeResource(cmd, cluster.Pods.In(namespace))
	for i := range all {
		all[i] = namespace + "/" + all[i]
	}
	return all, directive
}

// completeEndpoint completes the source or destination of a connection as NS/POD. If -n is set, it offers the pods of
// that namespace by bare name instead.
func (f *clusterFlags) completeEndpoint(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	namespace := f.overrides.Context.Namespace
	if namespace == "" || strings.Contains(prefix, "/") {
		return f.completePods(cmd, args, prefix)
	}
	all, directive := f.completePods(cmd, args, namespace+"/")
	for i := range all {
		all[i] = strings.TrimPrefix(all[i], namespace+"/")
	}
	return all, directive
}

// completeSourceAndDestination completes the two positional arguments that name the ends of a connection.
func (f *clusterFlags) completeSourceAndDestination(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 1 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return f.completeEndpoint(cmd, args, prefix)
}
