package conflist

import "github.com/kithnet/kith/cni"

// Portmap and Bandwidth are the names of Kith's copies of the reference plugins.
//
// Deprecated: use cni.Portmap and cni.Bandwidth.
const (
	Portmap   = cni.Portmap
	Bandwidth = cni.Bandwidth
)
