package kube

import "github.com/kithnet/kith/identity"

// Change is the former name of identity.Change.
//
// Deprecated: Use identity.Change.
type Change[T, K any] = identity.Change[T, K]

// PodChange is the former name of identity.PodChange.
//
// Deprecated: Use identity.PodChange.
type PodChange = identity.PodChange

// NamespaceChange is the former name of identity.NamespaceChange.
//
// Deprecated: Use identity.NamespaceChange.
type NamespaceChange = identity.NamespaceChange
