package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	_ "k8s.io/client-go/plugin/pkg/client/auth/oidc" // the auth provider that kubectl has built in
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/phrase"
)

// clusterFlags select the cluster and the user. They have the same names and meanings as kubectl's flags.
type clusterFlags struct {
	loadingRules *clientcmd.ClientConfigLoadingRules
	overrides    clientcmd.ConfigOverrides
	userAgent    string
}

func newClusterFlags(b Build) *clusterFlags {
	return &clusterFlags{loadingRules: clientcmd.NewDefaultClientConfigLoadingRules(), userAgent: "kith/" + b.clientVersion()}
}

// register registers the flags on cmd and all its subcommands.
func (f *clusterFlags) register(cmd *cobra.Command) {
	flags, recommended := cmd.PersistentFlags(), clientcmd.RecommendedConfigOverrideFlags("")
	flags.StringVar(&f.loadingRules.ExplicitPath, clientcmd.RecommendedConfigPathFlag, "", "The kubeconfig `file` to use, instead of $KUBECONFIG or ~/.kube/config")
	recommended.Timeout.Default = "10s"
	recommended.Timeout.Description = "Timeout for each request to the API server or an agent (0 for no limit)"
	auth, server := recommended.AuthOverrideFlags, recommended.ClusterOverrideFlags
	server.APIServer.ShortName = "s"
	server.InsecureSkipTLSVerify.Description = "Do not verify the API server's certificate"
	clientcmd.BindOverrideFlags(&f.overrides, flags, clientcmd.ConfigOverrideFlags{
		AuthOverrideFlags: clientcmd.AuthOverrideFlags{
			Token: auth.Token, ClientCertificate: auth.ClientCertificate, ClientKey: auth.ClientKey,
			Impersonate: auth.Impersonate, ImpersonateGroups: auth.ImpersonateGroups, ImpersonateUID: auth.ImpersonateUID,
		},
		ClusterOverrideFlags: clientcmd.ClusterOverrideFlags{
			APIServer: server.APIServer, CertificateAuthority: server.CertificateAuthority,
			InsecureSkipTLSVerify: server.InsecureSkipTLSVerify, TLSServerName: server.TLSServerName,
		},
		ContextOverrideFlags: clientcmd.ContextOverrideFlags{
			ClusterName: recommended.ContextOverrideFlags.ClusterName, AuthInfoName: recommended.ContextOverrideFlags.AuthInfoName,
		},
		CurrentContext: recommended.CurrentContext, Timeout: recommended.Timeout,
	})
	f.completeKubeconfigNames(cmd)
}

// addNamespaceFlag registers -n on cmd and all its subcommands.
func (f *clusterFlags) addNamespaceFlag(cmd *cobra.Command) {
	namespace := clientcmd.RecommendedContextOverrideFlags("").Namespace
	namespace.Description = "Default namespace for pod names, for the matrix of a cluster, and for objects in manifests"
	clientcmd.BindContextFlags(&f.overrides.Context, cmd.PersistentFlags(), clientcmd.ContextOverrideFlags{Namespace: namespace})
	completeFlag(cmd, namespace.LongName, f.completeNamespaces)
}

func (f *clusterFlags) clientConfig() clientcmd.ClientConfig {
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(f.loadingRules, &f.overrides)
}

// timeout returns the value of --request-timeout. Zero means no limit.
func (f *clusterFlags) timeout() (time.Duration, error) {
	timeout, err := clientcmd.ParseTimeout(f.overrides.Timeout)
	if err != nil || timeout < 0 {
		return 0, fmt.Errorf("--%s %s: must be a duration such as 10s, or 0 for no limit", clientcmd.FlagTimeout, f.overrides.Timeout)
	}
	return timeout, nil
}

// hasKubeconfig reports whether --kubeconfig or --server is set, or the default kubeconfig defines a cluster or fails
// to load.
func (f *clusterFlags) hasKubeconfig() bool {
	if f.loadingRules.ExplicitPath != "" || f.overrides.ClusterInfo.Server != "" {
		return true
	}
	config, err := f.loadingRules.Load()
	return err != nil || len(config.Clusters) > 0
}

// nodeFlags make a command query the agent on this node, through its socket, instead of the cluster.
type nodeFlags struct {
	local  bool
	socket string
}

func (f *nodeFlags) register(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.local, "local", false, "Query only the agent on this node, through its socket")
	cmd.Flags().StringVar(&f.socket, "socket", defaultSocket(), "The `path` of the agent's socket")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error { return f.rejectClusterSelection(cmd) }
}

// rejectClusterSelection returns an error if --local is combined with a flag that selects a cluster, because the result
// would seem to come from that cluster.
func (f *nodeFlags) rejectClusterSelection(cmd *cobra.Command) error {
	for _, name := range []string{"server", "context", "cluster"} {
		if f.local && cmd.Flags().Changed(name) {
			return fmt.Errorf("--local and --%s conflict: --local queries only the agent on this machine", name)
		}
	}
	return nil
}

// defaultSocket returns the socket in the configured runDir if the CLI runs in the agent's container, where the other
// commands execute it, and the socket in the default runDir elsewhere.
func defaultSocket() string {
	if cfg, err := config.Load(config.DefaultPath); err == nil {
		return cfg.Socket()
	}
	return "/run/kith/agent.sock"
}

// hasOnlyLocalAgent reports whether the agent's socket exists but no kubeconfig does. This is the case in the agent's
// container, and on a node without a kubeconfig.
func (f *nodeFlags) hasOnlyLocalAgent(cluster *clusterFlags) bool {
	if cluster.hasKubeconfig() {
		return false
	}
	_, err := os.Stat(f.socket)
	return err == nil
}

// formatFlag is the value of the flag -o. The first of the allowed formats is the default.
type formatFlag struct {
	output.Format
	allowed []string
}

func (f *formatFlag) register(cmd *cobra.Command, known ...string) {
	f.Format, f.allowed = output.Format(known[0]), known
	cmd.Flags().VarP(f, "output", "o", "Output `format`: "+f.formatChoices())
	completeFlag(cmd, "output", cobra.FixedCompletions(known, cobra.ShellCompDirectiveNoFileComp))
}

// formatChoices lists the allowed formats for messages, as in "table, json or yaml".
func (f *formatFlag) formatChoices() string {
	last := len(f.allowed) - 1
	return strings.Join(f.allowed[:last], ", ") + " or " + f.allowed[last]
}

func (f *formatFlag) String() string { return string(f.Format) }

// Type returns the placeholder for the flag's value in help text.
func (f *formatFlag) Type() string { return "format" }

// Set selects one of the allowed formats.
func (f *formatFlag) Set(s string) error {
	if !slices.Contains(f.allowed, s) {
		return fmt.Errorf("must be %s", f.formatChoices())
	}
	f.Format = output.Format(s)
	return nil
}

// namespace returns the namespace from -n or the kubeconfig.
func (f *clusterFlags) namespace() (string, error) {
	namespace, _, err := f.clientConfig().Namespace()
	if err != nil {
		return "", f.configError(err)
	}
	return namespace, checkNamespace(namespace)
}

// connect returns a client for the cluster that the flags select.
func (f *clusterFlags) connect() (*cluster.Client, error) {
	timeout, err := f.timeout()
	if err != nil {
		return nil, err
	}
	config, err := f.clientConfig().ClientConfig()
	if err != nil {
		return nil, f.configError(err)
	}
	config.UserAgent = f.userAgent
	client, err := cluster.New(config, timeout)
	if err != nil {
		return nil, kubeconfigError(err)
	}
	if err := runCredentialPlugin(config); err != nil {
		return nil, fmt.Errorf("get credentials from the kubeconfig's plugin: %w", err)
	}
	return client, nil
}

// describe returns the selected context and the address of its API server.
func (f *clusterFlags) describe() string {
	raw, _ := f.clientConfig().RawConfig() // connect reports an unusable kubeconfig
	server := ""
	if config, err := f.clientConfig().ClientConfig(); err == nil {
		server = config.Host
	}
	if name := cmp.Or(f.overrides.CurrentContext, raw.CurrentContext); name != "" {
		return phrase.OneLine(fmt.Sprintf("context %s at %s", name, server))
	}
	return server
}

// selectionFlags returns the flags that selected the cluster, each preceded by a space, for a suggested command.
func (f *clusterFlags) selectionFlags() (text string) {
	for _, flag := range [][2]string{
		{"kubeconfig", f.loadingRules.ExplicitPath}, {"context", f.overrides.CurrentContext}, {"cluster", f.overrides.Context.Cluster},
		{"server", f.overrides.ClusterInfo.Server},
	} {
		if flag[1] != "" {
			text += " " + output.ShellQuote("--"+flag[0]+"="+flag[1])
		}
	}
	return text
}

// runCredentialPlugin runs the kubeconfig's exec plugin, if it has one, and client-go caches the result. The plugin
// would otherwise run within the timeout of the first request, which is too short for a login in a browser.
func runCredentialPlugin(config *rest.Config) error {
	transport, err := config.TransportConfig()
	if err != nil || transport.TLS.GetCertHolder == nil {
		return err
	}
	_, err = transport.TLS.GetCertHolder.GetCert() // also runs a plugin that returns a token
	return err
}

// kubeconfigError wraps the error of an unusable kubeconfig with advice on selecting another one.
func kubeconfigError(err error) error {
	return fmt.Errorf("read kubeconfig: %w: choose a cluster with --kubeconfig, --context or $KUBECONFIG", err)
}

// configError explains why the kubeconfig cannot be used.
func (f *clusterFlags) configError(err error) error {
	if clientcmd.IsEmptyConfig(err) {
		return fmt.Errorf("no cluster is configured in %s: set --kubeconfig FILE or $KUBECONFIG",
			strings.Join(f.loadingRules.Precedence, ", "))
	}
	return kubeconfigError(err)
}

// addAlias gives a flag a second name.
func addAlias(cmd *cobra.Command, alias, name string) {
	cmd.Flags().Var(cmd.Flags().Lookup(name).Value, alias, "Alias of --"+name)
}
