package cluster

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// DownNodes returns the names of the nodes whose kubelet has stopped reporting, and whose agent does not respond.
func (c *Client) DownNodes(ctx context.Context) (names []string, err error) {
	agents, err := c.Agents(ctx)
	unready := slices.DeleteFunc(agents, func(a Agent) bool {
		return a.Object == nil || slices.ContainsFunc(a.Object.Status.Conditions, func(condition corev1.NodeCondition) bool {
			return condition.Type == corev1.NodeReady && condition.Status != corev1.ConditionUnknown
		})
	})
	for _, n := range collectReports(ctx, c, unready, Summarized) {
		if n.Report == nil {
			names = append(names, n.Node)
		}
	}
	return names, err
}
