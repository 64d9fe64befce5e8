package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/retry"
)

// AllNodes returns all Nodes, sorted by name.
func (c *Client) AllNodes(ctx context.Context) (nodes []corev1.Node, err error) {
	err = eachItem(ctx, c.API.CoreV1().Nodes().List, "", func(n *corev1.Node) error { nodes = append(nodes, *n); return nil })
	slices.SortFunc(nodes, func(a, b corev1.Node) int { return strings.Compare(a.Name, b.Name) })
	return nodes, RequestError("list", Nodes, err)
}

// LinuxNodes returns the Nodes that run Linux, sorted by name.
func (c *Client) LinuxNodes(ctx context.Context) ([]corev1.Node, error) {
	nodes, err := c.AllNodes(ctx)
	return slices.DeleteFunc(nodes, func(n corev1.Node) bool { return n.Labels[corev1.LabelOSStable] != "linux" }), err
}

// EachPod calls visit for each pod that matches a field selector and has not finished.
func (c *Client) EachPod(ctx context.Context, fields string, visit func(*corev1.Pod)) error {
	list := func(ctx context.Context, o metav1.ListOptions) (*corev1.PodList, error) {
		o.FieldSelector = strings.TrimSuffix("status.phase!=Succeeded,status.phase!=Failed,"+fields, ",")
		return c.API.CoreV1().Pods("").List(ctx, o)
	}
	return RequestError("list", Pods, eachItem(ctx, list, "", func(p *corev1.Pod) error { visit(p); return nil }))
}

// EditNode updates the current version of a Node and retries on conflicts.
func (c *Client) EditNode(ctx context.Context, name string, change func(*corev1.Node)) error {
	err := retry.RetryOnConflict(retry.DefaultBackoff, func() error {
		node, err := c.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		return c.patchNode(ctx, node, change)
	})
	if err != nil {
		return fmt.Errorf("update node %s: %w", name, err)
	}
	return nil
}

// patchNode applies change to a copy of node and sends the difference as a patch. A full update would drop fields that
// only newer Kubernetes versions have.
func (c *Client) patchNode(ctx context.Context, node *corev1.Node, change func(*corev1.Node)) error {
	changed := node.DeepCopy()
	change(changed)
	// the patch then differs in resourceVersion and includes it, so the API server rejects concurrent changes
	node.ResourceVersion = ""
	before, errBefore := json.Marshal(node)
	after, errAfter := json.Marshal(changed)
	patch, err := strategicpatch.CreateTwoWayMergePatch(before, after, corev1.Node{})
	if err := errors.Join(errBefore, errAfter, err); err != nil {
		return err
	}
	_, err = c.API.CoreV1().Nodes().Patch(ctx, node.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{})
	return err
}

// ImpersonateWithGroup returns a client that impersonates the current user, with group added to the user's groups. It
// returns c if the user is in the group already.
func (c *Client) ImpersonateWithGroup(ctx context.Context, group string) (*Client, error) {
	user, err := c.currentUser(ctx)
	if err != nil {
		return nil, fmt.Errorf("identify the current user: %w", err)
	}
	if slices.Contains(user.Groups, group) {
		return c, nil
	}
	config := rest.CopyConfig(c.config)
	config.Impersonate = rest.ImpersonationConfig{UserName: user.Username, Groups: append(user.Groups, group)}
	member, err := New(config, c.Timeout)
	if err != nil {
		return nil, err
	}
	// Verify the result, because an authenticating proxy may drop the impersonation headers without an error.
	if user, err = member.currentUser(ctx); err != nil {
		return nil, err
	}
	if !slices.Contains(user.Groups, group) {
		return nil, errors.New("the API server did not receive the impersonation: use a kubeconfig that reaches it without an authenticating proxy")
	}
	return member, nil
}

func (c *Client) currentUser(ctx context.Context) (authenticationv1.UserInfo, error) {
	review, err := c.API.AuthenticationV1().SelfSubjectReviews().Create(ctx, &authenticationv1.SelfSubjectReview{}, metav1.CreateOptions{})
	if err != nil {
		return authenticationv1.UserInfo{}, err
	}
	return review.Status.UserInfo, nil
}

// PodReady reports whether a pod is ready and not being deleted.
func PodReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// NodeUnreachable reports whether a node's kubelet has stopped posting its status, so that pods can neither start nor
// stop there. A node that is NotReady because it has no pod network is not unreachable.
func NodeUnreachable(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionUnknown
	})
}
