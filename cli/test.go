package cli

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/connectivity/testcmd"
)

type testFlags struct {
	cluster       *clusterFlags
	nodes         []string
	onlyChecks    []string
	externalHosts []string
	checkTimeout  time.Duration
	output        formatFlag
}

// testCommand returns the `kith test` command.
func (c console) testCommand(cluster *clusterFlags) *cobra.Command {
	f := testFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "test",
		Short: "Run connectivity tests between pods on all nodes",
		Long: `Start test pods on each node, and check connectivity to pods, Services, NodePorts, host ports, DNS and
external hosts, with and without a NetworkPolicy. The pods use the agents' image and run in a temporary
namespace, which is deleted afterwards, even after Ctrl-C.

The exit code is 0 if all checks pass, 1 if a check fails, and 2 if the tests could not run.`,
		Example: c.examples(
			"test",
			"test --node worker-1,worker-2 --only pods,mtu",
			"test --outside example.com:443",
			"test -o junit > kith.xml    # for CI",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runConnectivityTest(cmd.Context(), &f) },
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&f.nodes, "node", nil, "Test only these `nodes`")
	flags.StringSliceVar(&f.onlyChecks, "only", nil, "Run only these `checks`: "+strings.Join(connectivity.Names(), ", "))
	flags.StringSliceVar(&f.externalHosts, "outside", nil, "External `HOST:PORT` that pods must be able to reach (default: the API server)")
	flags.DurationVar(&f.checkTimeout, "timeout", 10*time.Second, "How long each check retries before it fails")
	completeFlag(cmd, "only", cobra.FixedCompletions(connectivity.Names(), cobra.ShellCompDirectiveNoFileComp))
	completeFlag(cmd, "node", cluster.completeNodes)
	completeFlag(cmd, "outside", cobra.NoFileCompletions)
	completeFlag(cmd, "timeout", cobra.NoFileCompletions)
	addAlias(cmd, "patience", "timeout")
	f.output.register(cmd, "table", "json", "junit")
	return cmd
}

func (f *testFlags) validate() error {
	for _, name := range f.onlyChecks {
		if !slices.Contains(connectivity.Names(), name) {
			return fmt.Errorf("--only %s: must be one of %s", name, strings.Join(connectivity.Names(), ", "))
		}
	}
	for _, host := range f.externalHosts {
		if _, _, err := net.SplitHostPort(host); err != nil {
			return fmt.Errorf("--outside %s: must be HOST:PORT", host)
		}
	}
	if f.checkTimeout <= 0 {
		return fmt.Errorf("--timeout %s: must be a positive duration such as 10s", f.checkTimeout)
	}
	return nil
}

func (c console) runConnectivityTest(ctx context.Context, f *testFlags) error {
	if err := f.validate(); err != nil {
		return err
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	options := connectivity.Options{Nodes: f.nodes, Only: f.onlyChecks, ExternalHosts: f.externalHosts, Timeout: f.checkTimeout}
	options.OnProgress = func(text string) { fmt.Fprintln(c.err, text) }
	options.OnResult = func(connectivity.Result) {}
	if f.output.Format == "table" {
		options.OnResult = func(r connectivity.Result) { testcmd.PrintResult(c.out, r) }
	}
	report, err := testcmd.Run(ctx, client, options)
	if err != nil {
		return err
	}
	if err := testcmd.WriteReport(c.out, f.output.Format, report); err != nil {
		return err
	}
	if !report.Passed {
		return exitError{code: exitDifferent}
	}
	return nil
}
