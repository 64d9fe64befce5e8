package cluster

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/util/retry"
)

// CreateOrReplace creates an object with the given field manager, or replaces the existing one.
func (c *Client) CreateOrReplace(ctx context.Context, r Resource, u *unstructured.Unstructured, creator string) error {
	_, err := c.Dynamic(r).Create(ctx, u, metav1.CreateOptions{FieldManager: creator})
	if !apierrors.IsAlreadyExists(err) {
		return err
	}
	return c.Edit(ctx, r, u.GetName(), func(old *unstructured.Unstructured) error {
		version := old.GetResourceVersion()
		*old = *u.DeepCopy()
		old.SetResourceVersion(version)
		return nil
	})
}

// Edit updates the current version of an object and retries on conflicts. It writes nothing if change returns an error.
func (c *Client) Edit(ctx context.Context, r Resource, name string, change func(*unstructured.Unstructured) error) error {
	return retry.RetryOnConflict(retry.DefaultRetry, func() error {
		u, err := c.Dynamic(r).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if err := change(u); err != nil {
			return err
		}
		_, err = c.Dynamic(r).Update(ctx, u, metav1.UpdateOptions{})
		return err
	})
}
