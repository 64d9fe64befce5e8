package cni

// Usage counts the used and free pod IPs of one family on this node. The counts are floats because an IPv6 CIDR can
// exceed any integer type.
type Usage struct {
	Family     string // IPv4 or IPv6
	Used, Free float64
}
