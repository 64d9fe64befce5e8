package crdwatch

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

// fieldManager is the field manager of the status that Kith writes.
const fieldManager = "kith"

// PatchStatus writes an object's conditions and further fields of its status, if they differ from the cached ones. It
// keeps the transition times, and the conditions of other types.
func (w *Watch[T]) PatchStatus(ctx context.Context, name, uid string, want []metav1.Condition, fields map[string]any) error {
	w.mu.Lock()
	cached := w.byName[name].status
	w.mu.Unlock()
	var have struct {
		Conditions []metav1.Condition `json:"conditions"`
	}
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(cached, &have) // a malformed status is overwritten
	changed := false
	for _, c := range want {
		changed = meta.SetStatusCondition(&have.Conditions, c) || changed
	}
	status := map[string]any{"conditions": have.Conditions}
	for key, value := range fields {
		if !reflect.DeepEqual(cached[key], value) && (cached[key] != nil || value != "") {
			status[key], changed = value, true
		}
	}
	if !changed {
		return nil
	}
	return w.writeStatus(name, func(r schema.GroupVersionResource) error {
		patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": uid}, "status": status})
		if err == nil {
			_, err = w.client.api.Resource(r).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "status")
		}
		return err
	})
}

// ApplyStatus writes the status of object with server-side apply, for a kind on which other controllers write
// conditions too. It sets the object's API version.
func (w *Watch[T]) ApplyStatus(ctx context.Context, object *unstructured.Unstructured) error {
	return w.writeStatus(object.GetName(), func(r schema.GroupVersionResource) error {
		object.SetAPIVersion(r.GroupVersion().String())
		_, err := w.client.api.Resource(r).ApplyStatus(ctx, object.GetName(), object, metav1.ApplyOptions{FieldManager: fieldManager, Force: true})
		return err
	})
}

// writeStatus calls write with a served API version. It returns nil if the object was changed or deleted meanwhile,
// because the watch then triggers a new write.
func (w *Watch[T]) writeStatus(name string, write func(schema.GroupVersionResource) error) error {
	if err := w.client.withAnyVersion(write); err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return fmt.Errorf("write the status of %s/%s: %w", w.kind.Resource.Resource, name, err)
	}
	return nil
}
