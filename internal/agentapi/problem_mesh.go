package agentapi

// Problems of the mesh. They are warnings unless their comment gives another severity.
const (
	// CodeRouteConflict means that another route or routing rule takes precedence over Kith's for pod IPs. The severity
	// is error.
	CodeRouteConflict Code = "RouteConflict"
	// CodeRouteCheckFailed means that the agent cannot read the node's routes, so conflicts are unknown.
	CodeRouteCheckFailed Code = "RouteCheckFailed"
	// CodePeersSilent means that a node is alive in gossip, but does not respond through the tunnel. The severity is
	// error.
	CodePeersSilent Code = "PeersSilent"
	// CodeGossipPortBlocked means that a node's agent responds through the tunnel, but not on its gossip port. The
	// severity is error.
	CodeGossipPortBlocked Code = "GossipPortBlocked"
	// CodeGossipKeyWanted means that the Secret kith-gossip is invalid or missing.
	CodeGossipKeyWanted Code = "GossipKeyWanted"
	// CodeGossipDropped means that gossip from a node exceeded a rate or size limit.
	CodeGossipDropped Code = "GossipDropped"
	// CodeDuplicateWireGuardKey means that two nodes use the same WireGuard key. The severity is error.
	CodeDuplicateWireGuardKey Code = "DuplicateWireGuardKey"
	// CodeSigningKeyChanged means that the signing key on a Node differs from the key that the agent first saw for that
	// node.
	CodeSigningKeyChanged Code = "SigningKeyChanged"
	// CodeClaimMissing means that a Node has no valid claim (signed advertisement of its WireGuard keys).
	CodeClaimMissing Code = "ClaimMissing"
	// CodeClaimNotPublished means that the reporting node's current claim (signed key advertisement) is not on its Node
	// object.
	CodeClaimNotPublished Code = "ClaimNotPublished"
	// CodeClaimRejected means that claims (signed key advertisements) under a node's name failed verification.
	CodeClaimRejected Code = "ClaimRejected"
	// CodeAdmissionPolicyIneffective means that one of Kith's ValidatingAdmissionPolicies is missing or weakened.
	CodeAdmissionPolicyIneffective Code = "AdmissionPolicyIneffective"
	// CodeNodeWriteRefused means that the API server refuses the agent's annotations on its own Node.
	CodeNodeWriteRefused Code = "NodeWriteRefused"
	// CodeNodeMissing means that the reporting node has no Node object. The severity is error.
	CodeNodeMissing Code = "NodeMissing"
	// CodePodCIDRMissing means that the reporting node has not been assigned a pod CIDR. The severity is error.
	CodePodCIDRMissing Code = "PodCIDRMissing"
	// CodePodCIDRRefused means that a Node's pod CIDR is out of range or overlaps addresses that are in use.
	CodePodCIDRRefused Code = "PodCIDRRefused"
	// CodePodRangeDropsHost means that a node keeps dropping packets for an address in the pod range that no Node has.
	CodePodRangeDropsHost Code = "PodRangeDropsHost"
	// CodeNodeAddressRefused means that an address of a Node belongs to a pod, a Service or another node.
	CodeNodeAddressRefused Code = "NodeAddressRefused"
	// CodePeerEndpointUnusable means that a node advertises no usable WireGuard endpoint.
	CodePeerEndpointUnusable Code = "PeerEndpointUnusable"
	// CodeUnderlayAddressLost means that the reporting node no longer has an address that matches the configuration.
	CodeUnderlayAddressLost Code = "UnderlayAddressLost"
	// CodeUnderlayMTUTooSmall means that the node network cannot carry IPv6's minimum MTU inside the tunnel.
	CodeUnderlayMTUTooSmall Code = "UnderlayMTUTooSmall"
	// CodeMeshUpdateFailed means that the agent cannot read the state of its WireGuard devices, or cannot save its keys
	// to disk.
	CodeMeshUpdateFailed Code = "MeshUpdateFailed"
	// CodeLaneStalled means that one of the two WireGuard devices delivers no data to or from a node, while the other
	// does. It is a warning if traffic has moved to the other device, and otherwise an error.
	CodeLaneStalled Code = "LaneStalled"
	// CodePresharedKeyMissing means that traffic to a node has no preshared key, although neither node is known to have
	// preshared keys disabled.
	CodePresharedKeyMissing Code = "PresharedKeyMissing"
)
