package ipam

import "github.com/kithnet/kith/cni"

// ErrExhausted is wrapped by the error for a family without a free address.
//
// Deprecated: use cni.ErrExhausted.
var ErrExhausted = cni.ErrExhausted
