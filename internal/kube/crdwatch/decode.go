package crdwatch

import "k8s.io/apimachinery/pkg/runtime"

// Decode converts the unstructured value v to T. On error it returns the zero T, never a partial result.
func Decode[T any](v any) (T, error) {
	var box struct {
		Value T `json:"value"`
	}
	err := runtime.DefaultUnstructuredConverter.FromUnstructured(map[string]any{"value": v}, &box)
	if err != nil {
		var nothing T
		return nothing, err
	}
	return box.Value, nil
}
