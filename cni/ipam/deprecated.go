package ipam

import "github.com/kithnet/kith/cni"

// ErrExhausted is wrapped by the error for an IP family that has no free address.
//
// Deprecated: use cni.ErrExhausted.
var ErrExhausted = cni.ErrExhausted
