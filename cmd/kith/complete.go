package main

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// completeFlag has a flag's values completed. It panics for a flag that the command does not have.
func completeFlag(cmd *cobra.Command, flag string, values cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, values); err != nil {
		panic(err)
	}
}

// completeNames completes what the kubeconfig has names for.
func (f *clusterFlags) completeNames(cmd *cobra.Command) {
	from := func(names func(*clientcmdapi.Config) []string) cobra.CompletionFunc {
		return func(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
			config, err := f.rules.Load()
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

// complete returns what the cluster has names for.
func (f *clusterFlags) complete(cmd *cobra.Command, r cluster.Resource) ([]cobra.Completion, cobra.ShellCompDirective) {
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
	return f.complete(cmd, cluster.Nodes)
}

func (f *clusterFlags) completeNamespaces(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return f.complete(cmd, cluster.Namespaces)
}

// completePods completes NS/POD: first the namespace, then the pod.
func (f *clusterFlags) completePods(cmd *cobra.Command, _ []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
	namespace, _, inside := strings.Cut(begun, "/")
	if !inside {
		all, directive := f.complete(cmd, cluster.Namespaces)
		for i := range all {
			all[i] += "/"
		}
		return all, directive | cobra.ShellCompDirectiveNoSpace
	}
	all, directive := f.complete(cmd, cluster.Pods.In(namespace))
	for i := range all {
		all[i] = namespace + "/" + all[i]
	}
	return all, directive
}

// completeEnd completes an end of a connection: where -n names a namespace, its pods need none.
func (f *clusterFlags) completeEnd(cmd *cobra.Command, args []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
	namespace := f.overrides.Context.Namespace
	if namespace == "" || strings.Contains(begun, "/") {
		return f.completePods(cmd, args, begun)
	}
	all, directive := f.completePods(cmd, args, namespace+"/")
	for i := range all {
		all[i] = strings.TrimPrefix(all[i], namespace+"/")
	}
	return all, directive
}

// completeTwoPods completes both ends of a connection.
func (f *clusterFlags) completeTwoPods(cmd *cobra.Command, args []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 1 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return f.completeEnd(cmd, args, begun)
}
