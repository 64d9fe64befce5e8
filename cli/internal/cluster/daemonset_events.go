package cluster

import (
	"context"
	"fmt"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// LastCreationFailure returns the newest Event in which the DaemonSet controller reports that it could not create a pod
// of the named DaemonSet, or nil. A rejection by a webhook, a quota or Pod Security admission leaves no other evidence.
func (c *Client) LastCreationFailure(ctx context.Context, daemonSet string) (last *corev1.Event, err error) {
	selector := metav1.ListOptions{FieldSelector: "reason=FailedCreate,involvedObject.kind=DaemonSet,involvedObject.name=" + daemonSet}
	err = EachItem(ctx, c.API.CoreV1().Events(c.Namespace).List, selector, func(e *corev1.Event) error {
		if last == nil || !e.LastTimestamp.Before(&last.LastTimestamp) {
			last = e
		}
		return nil
	})
	return last, RequestError("list", NewResource("", "events").In(c.Namespace), err)
}

// addCreationFailures sets PodMissing and CreationFailure for the nodes that have no agent pod.
func (c *Client) addCreationFailures(ctx context.Context, nodes []NodeStatus) {
	lastFailure := sync.OnceValue(func() *corev1.Event {
		event, err := c.LastCreationFailure(ctx, DaemonSetName)
		if err != nil && c.Warn != nil {
			c.Warn(fmt.Sprintf("not checked: why nodes have no agent pod (%v)", err))
		}
		return event
	})
	for i, n := range nodes {
		if n.Pod == "" {
			nodes[i].PodMissing, nodes[i].CreationFailure = true, lastFailure()
		}
	}
}
