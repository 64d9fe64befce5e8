// Package testcmd runs the checks of package connectivity on a cluster and prints their results, for `kith test`.
package testcmd

import (
	"context"
	"errors"
	"io"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/whycmd"
)

// Run runs the checks with the agents' image and then removes the test namespace.
func Run(ctx context.Context, client *cluster.Client, o connectivity.Options) (connectivity.Report, error) {
	o, err := completeOptions(ctx, client, o)
	if err != nil {
		return connectivity.Report{}, err
	}
	return runAndCleanUp(ctx, connectivity.Cluster{
		Core: client.API.CoreV1(), Networking: client.API.NetworkingV1(),
		Agents: func(ctx context.Context) ([]connectivity.Agent, error) { return agentNames(ctx, client) },
		Reports: func(ctx context.Context, nodes []string) ([]connectivity.Agent, error) {
			return agentReports(ctx, client, nodes)
		},
		ExplainFailure: func(ctx context.Context, from, to string) string { return whycmd.ExplainFailure(ctx, client, from, to) },
		CheckNodePaths: func(ctx context.Context, nodes []string) (connectivity.Result, error) {
			return checkNodePaths(ctx, client, nodes, o.Timeout)
		},
		CheckObjects: func(ctx context.Context, check string, nodes []string) ([]connectivity.Result, error) {
			return checkObjects(ctx, client, check, nodes, o.Only)
		},
		RunClient: func(ctx context.Context, namespace, pod string, requests io.Reader, replies io.Writer) error {
			at := cluster.ContainerKey{Namespace: namespace, Pod: pod, Container: connectivity.Container}
			return client.ExecStream(ctx, at, []string{"/kith-echo", "ask"}, requests, replies)
		},
	}, o)
}

// runAndCleanUp runs the checks and always deletes the test namespace afterward, even if ctx is canceled.
func runAndCleanUp(ctx context.Context, cluster connectivity.Cluster, o connectivity.Options) (report connectivity.Report, err error) {
	defer interrupt.Cleanup(ctx, "deleting the test namespace")()
	test, err := connectivity.Prepare(ctx, cluster, o)
	if test != nil {
		defer func() {
			o.OnProgress("deleting the test namespace")
			if removeErr := test.Remove(context.WithoutCancel(ctx)); removeErr != nil {
				o.OnProgress(removeErr.Error()) // a failed cleanup must not suppress the results
			}
		}()
	}
	if err == nil {
		report, err = test.Run(ctx)
	}
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	return report, err
}

// completeOptions sets the test pods' image and pull secrets to those of the agents' DaemonSet, because that image is
// present on every node. If no external host was specified, it uses the API server as the external host.
func completeOptions(ctx context.Context, client *cluster.Client, o connectivity.Options) (connectivity.Options, error) {
	limited, cancel := cluster.WithTimeout(ctx, client.Timeout)
	defer cancel()
	set, err := client.Locate(limited)
	if err != nil {
		return o, err
	}
	o.Image, o.PullNamespace = agentImage(set), client.Namespace
	for _, secret := range set.Spec.Template.Spec.ImagePullSecrets {
		o.PullSecrets = append(o.PullSecrets, secret.Name)
	}
	if len(o.ExternalHosts) > 0 {
		return o, nil
	}
	apiServers, err := client.APIServerAddresses(limited)
	if len(apiServers) > 0 {
		o.ExternalHosts = []string{apiServers[0].String()}
	}
	return o, err
}

func agentImage(set *appsv1.DaemonSet) string {
	for _, c := range set.Spec.Template.Spec.Containers {
		if c.Name == cluster.AgentContainer {
			return c.Image
		}
	}
	return ""
}

func agentNames(ctx context.Context, client *cluster.Client) ([]connectivity.Agent, error) {
	agents, err := client.Agents(ctx)
	var all []connectivity.Agent
	for _, a := range agents {
		all = append(all, connectivity.Agent{Node: a.Node})
	}
	return all, err
}

func agentReports(ctx context.Context, client *cluster.Client, names []string) ([]connectivity.Agent, error) {
	nodes, err := client.ExecReports(ctx, cluster.Full, names...)
	var all []connectivity.Agent
	for _, n := range nodes {
		all = append(all, connectivity.Agent{Node: n.Node, Error: n.Error, Report: n.Report})
	}
	return all, err
}
