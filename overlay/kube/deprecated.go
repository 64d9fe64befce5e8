package kube

import "github.com/kithnet/kith/overlay"

// Deprecated: Use overlay.Publication.
type Publication = overlay.Publication
