// Package sysdump collects a diagnostics archive without secrets.
package sysdump

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// CollectLocal adds the status, kernel state and flow records of this node's agent to the archive.
func CollectLocal(ctx context.Context, socket string, timeout time.Duration, a *Archive) {
	limited, cancel := cluster.WithTimeout(ctx, timeout)
	defer cancel()
	report, err := client.Status(limited, socket)
	name := report.Node
	if err != nil {
		a.noteMissing("status", err)
		name = "this-node"
	}
	nodes := []cluster.NodeStatus{{Node: name, Report: &report}}
	if err != nil {
		nodes[0].Report, nodes[0].Error = nil, err.Error()
	}
	a.addStatus(nodes)
	if err != nil {
		return // the remaining requests would fail too
	}
	inventory, err := client.Inventory(ctx, socket)
	a.addInventory(name, inventory, err)
	a.addFlows(name, func(do func(flow.Record) error) error {
		return stream.Read(ctx, socket, flow.Query{Last: maxFlowRecords}, do)
	})
}

// Collect adds the state of the whole cluster to the archive. A node that does not respond causes only a bounded delay,
// and does not affect the data of other nodes.
func Collect(ctx context.Context, client *cluster.Client, a *Archive) {
	agents, err := client.Agents(ctx)
	if err != nil {
		a.noteMissing("nodes: status, logs and kernel state", err)
	}
	var group errgroup.Group
	group.Go(func() error { dumpObjects(ctx, client, a); return nil })
	group.Go(func() error { dumpStandbyLogs(ctx, client, a); return nil })
	group.Go(func() error {
		nodes := make([]cluster.NodeStatus, len(agents))
		var each errgroup.Group
		each.SetLimit(cluster.Concurrency)
		for i, agent := range agents {
			each.Go(func() error {
				nodes[i] = dumpNode(ctx, client, a, agent)
				return nil
			})
		}
		err := each.Wait()
		a.addStatus(nodes)
		return err
	})
	if err := group.Wait(); err != nil {
		a.noteMissing("remaining items", err)
	}
}

// maxLogLines is the number of most recent lines that are collected from each container's log.
const maxLogLines = 10_000

// dumpNode adds a node's logs, kernel state and flow records to the archive, and returns the node's status.
func dumpNode(ctx context.Context, client *cluster.Client, a *Archive, g cluster.Agent) (status cluster.NodeStatus) {
	var group errgroup.Group
	group.Go(func() error {
		status = client.AgentStatus(ctx, g)
		if status.Error != "" {
			return errors.New(status.Error) // skip the remaining requests to this agent
		}
		group.Go(func() error {
			var inventory agentapi.Inventory
			err := client.RunOnAgent(ctx, g, &inventory, "sysdump", "--asked")
			a.addInventory(g.Node, inventory, err)
			return nil
		})
		a.addFlows(g.Node, func(do func(flow.Record) error) error {
			return client.StreamRecords(ctx, g, flow.Query{Last: maxFlowRecords}, do)
		})
		return nil
	})
	if g.Pod != nil {
		for _, c := range slices.Concat(g.Pod.Spec.InitContainers, g.Pod.Spec.Containers) {
			group.Go(func() error { dumpLog(ctx, client, a, containerLog{pod: g.Pod, container: c.Name}); return nil })
		}
		for _, c := range slices.Concat(g.Pod.Status.InitContainerStatuses, g.Pod.Status.ContainerStatuses) {
			if c.RestartCount > 0 {
				group.Go(func() error {
					dumpLog(ctx, client, a, containerLog{pod: g.Pod, container: c.Name, previous: true})
					return nil
				})
			}
		}
	}
	if err := group.Wait(); err != nil {
		a.noteMissing(g.Node+": agent is not responding", err)
	}
	return status
}

// standbyDaemonSet is the name of the optional DaemonSet that keeps wireguard-go running while the agent is replaced.
// It is also the value of its pods' app.kubernetes.io/name label.
const standbyDaemonSet = "kith-wireguard"

func dumpStandbyLogs(ctx context.Context, client *cluster.Client, a *Archive) {
	pods, err := client.KithPods(ctx, "app.kubernetes.io/name="+standbyDaemonSet)
	if err != nil {
		a.noteMissing("logs of DaemonSet "+standbyDaemonSet, err)
	}
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, pod := range pods {
		if pod.Status.Phase == corev1.PodRunning {
			group.Go(func() error {
				dumpLog(ctx, client, a, containerLog{pod: &pod, container: "wireguard", suffix: "-standby"})
				return nil
			})
		}
	}
	_ = group.Wait() // the goroutines always return nil
}

// containerLog identifies a log to collect. suffix is appended to the file name, to distinguish containers that have
// the same name in different pods.
type containerLog struct {
	pod               *corev1.Pod
	container, suffix string
	previous          bool
}

func dumpLog(ctx context.Context, client *cluster.Client, a *Archive, l containerLog) {
	o := corev1.PodLogOptions{Container: l.container, Previous: l.previous, TailLines: new(int64(maxLogLines))}
	node, name := l.pod.Spec.NodeName, "log-"+l.container+l.suffix
	if o.Previous {
		name += "-previous"
	}
	text, err := client.API.CoreV1().Pods(client.Namespace).GetLogs(l.pod.Name, &o).DoRaw(ctx)
	if o.Previous && apierrors.IsBadRequest(err) {
		// Not an error: the kubelet has removed the previous container, as it does with init containers after a reboot.
		return
	}
	if err != nil {
		a.noteMissing(node+": "+name, cluster.RequestError("get", cluster.NewResource("", "pods/log").In(client.Namespace), err))
		return
	}
	a.addFile("nodes/"+node+"/"+name+".txt", text)
}
