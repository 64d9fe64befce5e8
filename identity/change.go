package identity

// Change is a batch of updates to objects of type T with keys of type K. If All is set, Put is the complete set of
// objects, and replaces all earlier ones.
type Change[T any, K any] struct {
	All    bool
	Put    []T
	Delete []K
}

// PodChange and NamespaceChange are batches of pod and namespace updates.
type (
	PodChange       = Change[Pod, PodKey]
	NamespaceChange = Change[Namespace, string]
)
