package paging

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Compact stands in for an API object in the store of a watch, and holds only the value that the object was
// translated to. This saves memory, because an API type is large even when most fields are empty. Value must not be
// modified.
type Compact[T any] struct {
	Namespace, Name, ResourceVersion string
	Value                            T
}

// NewCompact returns a Compact with the namespace, name and resource version of an API object.
func NewCompact[T any](object metav1.Object, value T) *Compact[T] {
	return &Compact[T]{
		Namespace: object.GetNamespace(), Name: object.GetName(), ResourceVersion: object.GetResourceVersion(),
		Value: value,
	}
}

// GetObjectMeta implements metav1.ObjectMetaAccessor, from which caches derive keys.
func (c *Compact[T]) GetObjectMeta() metav1.Object {
	return &metav1.ObjectMeta{Namespace: c.Namespace, Name: c.Name, ResourceVersion: c.ResourceVersion}
}

// GetObjectKind implements runtime.Object.
func (*Compact[T]) GetObjectKind() schema.ObjectKind { return schema.EmptyObjectKind }

// DeepCopyObject implements runtime.Object. The copy shares Value's contents, which are immutable.
func (c *Compact[T]) DeepCopyObject() runtime.Object { return new(*c) }
