package uibackend

import (
	"context"
	"fmt"

	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// CheckAccess determines whether the user may query the agents, and must be called before the other methods. A user who
// may not gets the traffic history instead. It fails if that user cannot read DefaultNamespace either.
func (b *Backend) CheckAccess(ctx context.Context) error {
	_, err := b.Agents(ctx)
	switch {
	case apierrors.IsForbidden(err):
	case err != nil:
		return err
	case b.mayExecInAgents(ctx):
		return nil
	}
	b.noLiveFlows = "Live flows need access to the agents (pods/exec), which you do not have."
	if _, err = b.Snapshot(ctx, b.DefaultNamespace); apierrors.IsForbidden(err) {
		return fmt.Errorf("you may neither query the agents nor read namespace %s, so select your namespace with -n: %w", b.DefaultNamespace, err)
	}
	return err
}

// mayExecInAgents reports whether the user may exec into the agents. It returns true if the access review fails,
// because each query then reports its own error.
func (b *Backend) mayExecInAgents(ctx context.Context) bool {
	review, err := b.API.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx, &authorizationv1.SelfSubjectAccessReview{
		Spec: authorizationv1.SelfSubjectAccessReviewSpec{
			ResourceAttributes: &authorizationv1.ResourceAttributes{Namespace: b.Namespace, Verb: "create", Resource: "pods", Subresource: "exec"},
		},
	}, metav1.CreateOptions{})
	return err != nil || review.Status.Allowed
}
