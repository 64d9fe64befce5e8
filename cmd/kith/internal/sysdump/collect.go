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

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/agentapi/client"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// CollectLocal collects from the agent on this node.
func CollectLocal(ctx context.Context, socket string, timeout time.Duration, a *Archive) {
	limited, cancel := cluster.WithTimeout(ctx, timeout)
	defer cancel()
	report, err := client.Status(limited, socket)
	name := report.Node
	if err != nil {
		a.miss("status", err)
		name = "this-node"
	}
	nodes := []cluster.NodeStatus{{Node: name, Report: &report}}
	if err != nil {
		nodes[0].Report, nodes[0].Error = nil, err.Error()
	}
	a.status(nodes)
	if err != nil {
		return // nor does it say the rest
	}
	inventory, err := client.Inventory(ctx, socket)
	a.inventory(name, inventory, err)
	a.flows(name, func(do func(flow.Record) error) error {
		return stream.Read(ctx, socket, flow.Query{Last: mostFlows}, do)
	})
}

// Collect gathers from the whole cluster. A node that does not answer costs the others nothing but time, and that is bounded.
func Collect(ctx context.Context, k *cluster.Client, a *Archive) {
	agents, err := k.Agents(ctx)
	if err != nil {
		a.miss("nodes: status, logs and kernel state", err)
	}
	var group errgroup.Group
	group.Go(func() error { dumpObjects(ctx, k, a); return nil })
	group.Go(func() error {
		nodes := make([]cluster.NodeStatus, len(agents))
		var each errgroup.Group
		each.SetLimit(cluster.Concurrency)
		for i, agent := range agents {
			each.Go(func() error {
				nodes[i] = dumpNode(ctx, k, a, agent)
				return nil
			})
		}
		err := each.Wait()
		a.status(nodes)
		return err
	})
	if err := group.Wait(); err != nil {
		a.miss("remaining items", err)
	}
}

// mostLines is how many lines of a container's log an archive has, the newest.
const mostLines = 10_000

// dumpNode adds what there is of a node, and returns its status.
func dumpNode(ctx context.Context, k *cluster.Client, a *Archive, g cluster.Agent) (status cluster.NodeStatus) {
	var group errgroup.Group
	group.Go(func() error {
		status = k.AgentStatus(ctx, g)
		if status.Error != "" {
			return errors.New(status.Error) // and the agent is asked nothing more
		}
		group.Go(func() error {
			var inventory agentapi.Inventory
			err := k.RunOnAgent(ctx, g, &inventory, "sysdump", "--asked")
			a.inventory(g.Node, inventory, err)
			return nil
		})
		a.flows(g.Node, func(do func(flow.Record) error) error {
			return k.Records(ctx, g, flow.Query{Last: mostFlows}, do)
		})
		return nil
	})
	if g.Pod != nil {
		for _, c := range slices.Concat(g.Pod.Spec.InitContainers, g.Pod.Spec.Containers) {
			group.Go(func() error { dumpLog(ctx, k, a, g, corev1.PodLogOptions{Container: c.Name}); return nil })
		}
		for _, c := range slices.Concat(g.Pod.Status.InitContainerStatuses, g.Pod.Status.ContainerStatuses) {
			if c.RestartCount > 0 {
				group.Go(func() error {
					dumpLog(ctx, k, a, g, corev1.PodLogOptions{Container: c.Name, Previous: true})
					return nil
				})
			}
		}
	}
	if err := group.Wait(); err != nil {
		a.miss(g.Node+": agent is not responding", err)
	}
	return status
}

func dumpLog(ctx context.Context, k *cluster.Client, a *Archive, g cluster.Agent, o corev1.PodLogOptions) {
	ctx, cancel := cluster.WithTimeout(ctx, k.Timeout)
	defer cancel()
	lines := int64(mostLines)
	o.TailLines = &lines
	name := "log-" + o.Container
	if o.Previous {
		name += "-previous"
	}
	text, err := k.API.CoreV1().Pods(k.Namespace).GetLogs(g.Pod.Name, &o).DoRaw(ctx)
	if o.Previous && apierrors.IsBadRequest(err) {
		return // there is none: the kubelet has removed that container, as it does with init containers after a reboot
	}
	if err != nil {
		a.miss(g.Node+": "+name, cluster.RequestError("get", cluster.NewResource("", "pods/log").In(k.Namespace), err))
		return
	}
	a.add("nodes/"+g.Node+"/"+name+".txt", text)
}
