package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
)

const (
	// execHeadStart is how long exec may take before the agent is also asked to publish its status. Exec hangs if the
	// packets to the kubelet are dropped.
	execHeadStart = 2 * time.Second
	// publishTimeout is how long an agent has to respond to a request in its Lease.
	publishTimeout = 10 * time.Second
	// unreachableNodeTimeout limits the whole query if the node's kubelet has stopped posting its status.
	unreachableNodeTimeout = 3 * time.Second
	leasePollInterval      = 200 * time.Millisecond
)

// Leases is the resource in which the agents publish their status.
var Leases = NewResource("coordination.k8s.io", "leases")

// publication is the result of asking an agent to publish its status. If err is not nil, report is nil or may be
// outdated.
type publication struct {
	report *agentapi.Report
	err    error
}

// statusSource reaches an agent through exec and through its Lease. Client implements it.
type statusSource interface {
	agentRunner
	requestPublication(ctx context.Context, a Agent) publication
}

// queryWithFallback queries an agent through exec, and also through its Lease if exec fails or is slow.
func queryWithFallback(ctx context.Context, source statusSource, a Agent, detail ReportDetail) NodeStatus {
	if a.Pod == nil || NotRunningReason(a.Pod) != "" {
		return queryAgent(ctx, source, a, detail) // reports why there is no agent
	}
	headStart, limit := execHeadStart, time.Duration(0)
	if a.Object != nil && NodeUnreachable(a.Object) {
		headStart, limit = 0, unreachableNodeTimeout
	}
	ctx, cancel := WithTimeout(ctx, limit)
	defer cancel()
	executed := inBackground(func() NodeStatus { return queryAgent(ctx, source, a, detail) })
	n := NodeStatus{Node: a.Node, Pod: a.Pod.Name, NetworkError: a.NetworkError, Object: a.Object, Error: "exec in pod " + a.Pod.Name + ": no response"}
	select {
	case n = <-executed:
		if executed = nil; n.Report != nil {
			return n
		}
	case <-time.After(headStart):
	}
	published := inBackground(func() publication { return source.requestPublication(ctx, a) })
	var p publication
	for published != nil || executed != nil && !p.replacesExec(detail) {
		select {
		case result := <-executed:
			if result.Report != nil {
				return result
			}
			if executed = nil; ctx.Err() == nil {
				n = result
			}
		case p = <-published:
			published = nil
		case <-ctx.Done():
			if executed = nil; published != nil {
				p, published = <-published, nil
			}
		}
	}
	return n.withPublication(p)
}

// inBackground calls query in a goroutine, which exits even if the result is never received.
func inBackground[T any](query func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- query() }()
	return result
}

// replacesExec reports whether the caller should use the publication and stop waiting for exec. A caller that needs a
// full report stops waiting only if the node has no working tunnel, because exec reaches a node behind NAT through the
// tunnel.
func (p publication) replacesExec(detail ReportDetail) bool {
	if p.err != nil || p.report == nil {
		return false
	}
	s := p.report.Totals()
	return detail != Full || s.Confirmed == 0 && s.Members != 1
}

// withPublication adds the result of the request for a publication to the status of a failed exec.
func (n NodeStatus) withPublication(p publication) NodeStatus {
	if p.err != nil {
		n.Error, n.LastPublished = n.Error+"; "+p.err.Error(), p.report
		return n
	}
	n.Report, n.Published = p.report, true
	n.ExecError, n.Error = n.Error, ""
	return n
}

// requestPublication asks an agent to publish its status, and waits until it has. Only that response shows that a
// publication is current: the agent may have stopped or lost the API server since it last wrote its Lease.
func (c *Client) requestPublication(ctx context.Context, a Agent) publication {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	leases := c.API.CoordinationV1().Leases(c.Namespace)
	patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:"true"}}}`, agentapi.StatusRequestAnnotation)
	before, err := leases.Patch(ctx, a.Pod.Name, types.MergePatchType, patch, metav1.PatchOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return publication{err: errors.New("the agent has not published its status")}
	case apierrors.IsForbidden(err):
		return publication{c.lastPublished(ctx, a), fmt.Errorf("cannot ask the agent to publish its status: %w", RequestError("patch", Leases.In(c.Namespace), err))}
	case err != nil:
		return publication{err: RequestError("patch", Leases.In(c.Namespace), err)}
	}
	for {
		if !task.Sleep(ctx, leasePollInterval) {
			return publication{err: errors.New("the agent did not respond to a request in its Lease")}
		}
		// A changed annotation is the agent's response. No two publications are equal, because each contains the node's
		// clock.
		lease, err := leases.Get(ctx, a.Pod.Name, metav1.GetOptions{})
		switch {
		case apierrors.IsForbidden(err):
			return publication{err: RequestError("get", Leases.In(c.Namespace), err)}
		case err == nil && lease.UID != before.UID:
			// Only the agent can change the status of an existing Lease, but a new Lease may come from a backup.
			return c.requestPublication(ctx, a)
		case err == nil && lease.Annotations[agentapi.StatusAnnotation] != before.Annotations[agentapi.StatusAnnotation]:
			report, err := parseLease(lease, a)
			return publication{report, err}
		}
	}
}

// lastPublished returns the report in an agent's Lease, or nil if it is unreadable or known to be outdated.
func (c *Client) lastPublished(ctx context.Context, a Agent) *agentapi.Report {
	lease, err := c.API.CoordinationV1().Leases(c.Namespace).Get(ctx, a.Pod.Name, metav1.GetOptions{})
	if err != nil || a.Object != nil && NodeUnreachable(a.Object) {
		return nil
	}
	report, err := parseLease(lease, a)
	if err != nil || slices.ContainsFunc(a.Pod.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
		return s.Name == AgentContainer && s.State.Running != nil && report.Audit.Clock.Before(s.State.Running.StartedAt.Time)
	}) {
		return nil
	}
	return report
}

// parseLease returns the report in a Lease, if it is from the agent's pod and about the agent's node.
func parseLease(lease *coordinationv1.Lease, a Agent) (*agentapi.Report, error) {
	report, err := agentapi.ParsePublication(lease.Annotations[agentapi.StatusAnnotation])
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot read the status in Lease %s: %w", lease.Name, err)
	case len(lease.OwnerReferences) != 1 || lease.OwnerReferences[0].UID != a.Pod.UID:
		return nil, fmt.Errorf("the status in Lease %s is from another pod", lease.Name)
	case report.Node != a.Node:
		return nil, fmt.Errorf("the status in Lease %s is about node %q", lease.Name, report.Node)
	}
	return &report, nil
}

// DeleteStatusLeases deletes the Leases in which the agents published their status. The garbage collector would do so
// only after their pods are gone, which can take indefinitely on an unreachable node.
func (c *Client) DeleteStatusLeases(ctx context.Context) error {
	err := c.API.CoordinationV1().Leases(c.Namespace).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{LabelSelector: agentapi.StatusLeaseLabel})
	return RequestError("deletecollection", Leases.In(c.Namespace), err)
}
