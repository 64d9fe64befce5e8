package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/spf13/cobra"
	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/cli/trial"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// statusExitError returns nil if the cluster is healthy, and otherwise an error that exits with code 1.
func statusExitError(s status.Cluster) error {
	if s.Healthy {
		return nil
	}
	return exitError{code: exitNotReady}
}

// statusFlags are the flags of `kith status`.
type statusFlags struct {
	cluster *clusterFlags
	node    nodeFlags
	matrix  bool
	summary bool
	nodes   []string
	output  formatFlag
	wait    bool
	// checkWatches is how --wait asks the agent of a node for a check of its watches.
	checkWatches bool
	// timeout limits --wait.
	timeout string
}

// statusCommand returns the `kith status` command.
func (c console) statusCommand(cluster *clusterFlags) *cobra.Command {
	f := statusFlags{cluster: cluster}
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the health of every node and of the mesh",
		Long: `Show the state of the agent, the WireGuard tunnels and the policies on every node, followed by any problems.

Above 32 nodes, the table is built from summaries, in which each agent counts its peers and lists only unhealthy
ones. --matrix, -o json and -o yaml transfer an entry for every pair of nodes; in a large cluster, add --node, or
add --summary to -o.

An agent that exec does not reach is asked to publish its summary in a Lease instead.

The exit code is 1 if there is a problem of severity error: an agent is not ready, pods cannot start, a node
cannot reach another one or has not applied what the API server holds, or protection that was asked for is
absent. It is also 1 while one of these is unknown, as just after an agent has started. It is 2 if the agents
cannot be listed. With --local, -o json and -o yaml print the agent's raw report, and the exit code reflects only
its readiness.`,
		Example: c.examples(
			"status",
			"status --wait           # after helm upgrade or kubectl apply",
			"status --matrix         # latency, loss and path MTU between nodes",
			"status --output json    # the agents' full reports",
			"status --summary -o json",
			"status --node worker-1 --matrix",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.runStatus(cmd.Context(), &f) },
	}
	cmd.Flags().BoolVar(&f.matrix, "matrix", false, "Show gossip state, handshake, latency, packet loss and path MTU for each pair of nodes")
	cmd.Flags().BoolVar(&f.summary, "summary", false, "Count each node's peers and include only unhealthy ones, in any output format")
	cmd.Flags().StringSliceVar(&f.nodes, "node", nil, "Query only these `nodes`")
	completeFlag(cmd, "node", cluster.completeNodes)
	f.node.register(cmd)
	cmd.MarkFlagsMutuallyExclusive("summary", "matrix")
	cmd.MarkFlagsMutuallyExclusive("node", "local")
	cmd.Flags().BoolVar(&f.wait, "wait", false, "Wait until the rollout is complete, every node has applied all earlier changes, every tunnel has carried traffic and there is no error")
	cmd.Flags().StringVar(&f.timeout, "timeout", "", "The `duration` for which --wait waits (default 5m)")
	completeFlag(cmd, "timeout", cobra.NoFileCompletions)
	cmd.MarkFlagsMutuallyExclusive("wait", "local")
	cmd.Flags().BoolVar(&f.checkWatches, "check-watches", false, "Only make this node's agent check its watches")
	_ = cmd.Flags().MarkHidden("check-watches") // fails only if the flag does not exist
	f.output.register(cmd, "table", "json", "yaml")
	return cmd
}

func (c console) runStatus(ctx context.Context, f *statusFlags) error {
	if f.checkWatches {
		return client.CheckWatches(ctx, f.node.socket)
	}
	if !f.wait && f.timeout != "" {
		return errors.New("--timeout needs --wait; to limit each request, use --request-timeout")
	}
	if !f.node.local && !f.wait && len(f.nodes) == 0 && f.node.hasOnlyLocalAgent(f.cluster) {
		fmt.Fprintf(c.err, "No kubeconfig found: showing the status of this node only.\n\n")
		f.node.local = true
	}
	if f.node.local {
		return c.localStatus(ctx, f)
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	client.Warn = func(text string) { fmt.Fprintln(c.err, "warning: "+text) }
	if f.wait {
		return c.waitForStatus(ctx, f, client)
	}
	set, err := client.Locate(ctx)
	if errors.Is(err, cluster.ErrNotInstalled) {
		return fmt.Errorf("%w. If it was deleted, the nodes keep their last rules and ignore changes until you install it again", err)
	}
	if err != nil {
		return err
	}
	if install.Unfinished(set) {
		client.Warn(c.unfinishedChangeText(f.cluster))
	}
	for _, warning := range trial.Leftovers(ctx, client) {
		client.Warn(warning)
	}
	all, err := f.readStatus(ctx, client, set)
	if err != nil {
		return err
	}
	return c.printStatus(f, all)
}

// readStatus queries the agents, and compares them with the API server.
func (f *statusFlags) readStatus(ctx context.Context, client *cluster.Client, set *appsv1.DaemonSet) (status.Cluster, error) {
	firewalls, firewallsErr := client.ListNodeFirewalls(ctx)
	nodes, comparison, err := client.ComparedReports(ctx, f.reportDetail(), f.nodes...)
	if err != nil {
		return status.Cluster{}, err
	}
	all := status.New(nodes)
	if len(f.nodes) == 0 {
		all.CheckMeshIsCovered()
	}
	for _, warning := range all.AddComparison(comparison) {
		client.Warn(warning)
	}
	if firewallsErr == nil { // the user may lack the permission
		if latest, err := client.ListNodeFirewalls(ctx); err == nil {
			all.CheckNodeFirewalls(firewalls, latest)
		}
	}
	checkInstallation(ctx, client, set, &all)
	return all, nil
}

// checkInstallation adds the problems with the agents' ConfigMap and with the admission policies. It names each check
// that it could not make. A failed read of the ConfigMap also fails the status, unless the user may not read it.
func checkInstallation(ctx context.Context, client *cluster.Client, set *appsv1.DaemonSet, all *status.Cluster) {
	const settingsCheck = "the agents use the current configuration"
	notChecked := func(check string, err error) {
		client.Warn(fmt.Sprintf("not checked: whether %s (%v)", check, err))
	}
	if missing, err := install.MissingAdmissionPolicies(ctx, client, set); err != nil {
		notChecked("Kith's admission policies exist", err)
	} else if len(missing) > 0 {
		all.AddMissingAdmissionPolicies(missing)
	}
	for _, v := range set.Spec.Template.Spec.Volumes {
		if v.ConfigMap == nil || v.ConfigMap.Optional != nil && *v.ConfigMap.Optional {
			continue
		}
		switch object, err := client.API.CoreV1().ConfigMaps(set.Namespace).Get(ctx, v.ConfigMap.Name, metav1.GetOptions{}); {
		case apierrors.IsNotFound(err):
			all.AddMissingConfigMap(set.Namespace + "/" + v.ConfigMap.Name)
		case apierrors.IsForbidden(err):
			notChecked(settingsCheck, cluster.RequestError("get", cluster.NewResource("", "configmaps").In(set.Namespace), err))
		case err != nil:
			all.AddFailedRead("ConfigMap "+set.Namespace+"/"+v.ConfigMap.Name, err)
		default:
			// The file may have keys that only a newer CLI knows.
			text := object.Data[path.Base(config.DefaultPath)]
			if want, err := config.Parse(object.Name, []byte(text)); err == nil {
				// The default of bootProtection depends on the agents' version, so only the written key counts.
				values, _ := configvalues.Parse(text)
				want.BootProtection = values["bootProtection"] == "true"
				all.CheckSettings(want, set)
			} else {
				notChecked(settingsCheck, err)
			}
		}
	}
}

// reportDetail selects full reports for --matrix and for JSON or YAML output, unless --summary is set.
func (f *statusFlags) reportDetail() cluster.ReportDetail {
	switch {
	case f.summary:
		return cluster.Summarized
	case f.matrix || f.output.Structured():
		return cluster.Full
	}
	return cluster.Automatic
}

// localStatus prints the status of this node. As JSON or YAML, it prints the agent's raw report.
func (c console) localStatus(ctx context.Context, f *statusFlags) error {
	report, err := f.node.localReport(ctx, f.cluster)
	if err != nil {
		return exitError{exitNotReady, err}
	}
	if f.summary {
		report = report.Summarize()
	}
	all := status.New([]cluster.NodeStatus{{Node: report.Node, Report: &report}})
	if !f.output.Structured() || f.matrix {
		return c.printStatus(f, all)
	}
	if err := f.output.Write(c.out, report); err != nil || report.Ready {
		return err
	}
	return exitError{code: exitNotReady}
}

// localReport fetches the status report of the agent on this node.
func (f nodeFlags) localReport(ctx context.Context, kube *clusterFlags) (agentapi.Report, error) {
	timeout, err := kube.timeout()
	if err != nil {
		return agentapi.Report{}, err
	}
	ctx, cancel := cluster.WithTimeout(ctx, timeout)
	defer cancel()
	return client.Status(ctx, f.socket)
}

func (c console) printStatus(f *statusFlags, all status.Cluster) error {
	var err error
	switch {
	case f.matrix && f.output.Structured():
		err = f.output.Write(c.out, status.Pairs(all.Nodes))
	case f.matrix:
		err = output.Buffered(c.out, func(w io.Writer) error { status.PrintMatrix(w, all, time.Now()); return nil })
	case f.output.Structured():
		err = f.output.Write(c.out, all)
	default:
		err = output.Buffered(c.out, func(w io.Writer) error { status.Print(w, all, time.Now()); return nil })
	}
	if err != nil {
		return err
	}
	return statusExitError(all)
}
