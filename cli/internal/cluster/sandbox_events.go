package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// maxEventNamespaces limits the namespaces whose Events one query lists, because the API server reads all Events of a
// namespace from etcd to filter them.
const maxEventNamespaces = 8

// addSandboxFailures sets the nodes' SandboxFailure. A runtime that looks for the plugin in another directory leaves
// the Node Ready and never contacts the agent, so the kubelet's Events are the only evidence.
func (c *Client) addSandboxFailures(ctx context.Context, nodes []NodeStatus) {
	var namespaces []string
	nodeByPodUID := map[string]*NodeStatus{}
	// Nodes without any working pod come first, because they are the most likely to have this fault.
	for _, withPods := range []bool{false, true} {
		for i, n := range nodes {
			if !n.Ready() || n.Report.Attachments > 0 != withPods {
				continue
			}
			for _, pod := range n.Report.WaitingPods {
				nodeByPodUID[pod.UID] = &nodes[i]
				if pod.Namespace != "" && len(namespaces) < maxEventNamespaces && !slices.Contains(namespaces, pod.Namespace) {
					namespaces = append(namespaces, pod.Namespace)
				}
			}
		}
	}
	for _, namespace := range namespaces {
		err := EachItem(ctx, c.API.CoreV1().Events(namespace).List, metav1.ListOptions{FieldSelector: "reason=FailedCreatePodSandBox"}, func(e *corev1.Event) error {
			n := nodeByPodUID[string(e.InvolvedObject.UID)]
			if n == nil || !failedOutsideKith(e.Message) {
				return nil
			}
			if n.SandboxFailure == nil || n.SandboxFailure.LastTimestamp.Before(&e.LastTimestamp) {
				n.SandboxFailure = e
			}
			return nil
		})
		if err != nil && c.Warn != nil {
			c.Warn(fmt.Sprintf("not checked: why pods have no network yet (%v)", RequestError("list", NewResource("", "events").In(namespace), err)))
		}
	}
}

// failedOutsideKith reports whether the message of a FailedCreatePodSandBox Event shows that the runtime could not run
// Kith's plugins, or that another plugin failed. A failure within Multus does not count, because it may belong to one
// pod's secondary network.
func failedOutsideKith(message string) bool {
	damaged := strings.Contains(message, "exec format error") && strings.Contains(message, "/kith-")
	if damaged || strings.Contains(message, `failed to find plugin "kith-`) {
		return true
	}
	_, plugin, found := strings.Cut(message, `plugin type="`)
	return found && !strings.HasPrefix(plugin, "kith") && !strings.HasPrefix(plugin, "multus")
}
