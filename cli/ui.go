package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/ui/uibackend"
)

// uiCommand returns the `kith ui` command.
func (c console) uiCommand(cluster *clusterFlags) *cobra.Command {
	var port uint16
	var backend uibackend.Backend
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Serve a web UI for flows, policies and the mesh",
		Long: `Serve a read-only web UI on 127.0.0.1 until interrupted. It accesses the cluster with your credentials. The
printed URL contains an access token: anyone on this machine who has the URL can view the UI.

Without access to the agents, the UI shows the traffic history of your namespace.`,
		Example: c.examples(
			"ui                # prints the URL to open",
			"ui -n shop        # starts with one namespace",
			"ui --port 8080    # for remote access: ssh -L 8080:127.0.0.1:8080 MACHINE",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.serveUI(cmd.Context(), cluster, port, &backend) },
	}
	cmd.Flags().Uint16Var(&port, "port", 0, "Local `port` to listen on (0 for any free port)")
	cluster.addNamespaceFlag(cmd)
	cmd.Flag("namespace").Usage = "Namespace to show first, and the default for policies in a dry run"
	addIncludeTestsFlag(cmd, &backend.IncludeTests)
	return cmd
}

func (c console) serveUI(ctx context.Context, f *clusterFlags, port uint16, backend *uibackend.Backend) error {
	client, err := f.connect()
	if err != nil {
		return err
	}
	raw, err := f.clientConfig().RawConfig()
	if err != nil {
		return kubeconfigError(err)
	}
	namespace, err := f.namespace()
	if err != nil {
		return err
	}
	backend.Client = client
	backend.Name = cmp.Or(f.overrides.CurrentContext, raw.CurrentContext)
	backend.DefaultNamespace = namespace
	backend.SelectNamespace = f.overrides.Context.Namespace != ""
	backend.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(defaultPodCIDRs)}
	if err := backend.CheckAccess(ctx); err != nil {
		return err // fail now, instead of on the browser's first request
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	if err != nil {
		return fmt.Errorf("start the web UI: %w", err)
	}
	server := ui.New(backend)
	fmt.Fprintf(c.out, "%s\n", server.URL(l.Addr()))
	fmt.Fprintln(c.err, "Open this URL in a browser. Press Ctrl-C to stop.")
	return server.Serve(ctx, l)
}
