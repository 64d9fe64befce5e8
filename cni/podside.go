package cni

// PodSide is the kernel's state of the pod's end of an attachment's veth.
type PodSide struct {
	// Unmanaged means that the pod's network stack does not use the interface: it is gone, renamed or bridged, or has
	// none of the pod's IPs, as with KubeVirt and sandboxed runtimes. The other fields are then unset.
	Unmanaged bool
	Up        bool
	MAC       MAC
	// GatewayLost means that a permanent neighbor entry for the gateway is missing. The kernel deletes it when the
	// interface's MAC address is set or the interface goes down.
	GatewayLost bool
}
