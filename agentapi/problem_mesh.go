package agentapi

// Problems of the mesh. Those marked as errors have SeverityError; the others are warnings.
const (
	// CodeRouteConflict (error): another route or routing rule takes precedence over Kith's for pod IPs.
	CodeRouteConflict Code = "RouteConflict"
	// CodeRouteCheckFailed: the agent cannot read the node's routes, so conflicts are unknown.
	CodeRouteCheckFailed Code = "RouteCheckFailed"
	// CodePeersSilent (error): a node is alive in gossip, but does not respond through the tunnel.
	CodePeersSilent Code = "PeersSilent"
	// CodeGossipPortBlocked (error): a node's agent responds through the tunnel, but not on its gossip port.
	CodeGossipPortBlocked Code = "GossipPortBlocked"
	// CodeGossipKeyWanted: the Secret kith-gossip is invalid.
	CodeGossipKeyWanted Code = "GossipKeyWanted"
	// CodeGossipDropped: gossip from a node exceeded a rate or size limit.
	CodeGossipDropped Code = "GossipDropped"
	// CodeDuplicateWireGuardKey (error): two nodes use the same WireGuard key.
	CodeDuplicateWireGuardKey Code = "DuplicateWireGuardKey"
	// CodeSigningKeyChanged: the signing key on a Node differs from the key that the agent first saw for that node.
	CodeSigningKeyChanged Code = "SigningKeyChanged"
	// CodeClaimMissing: a Node has no valid claim (signed advertisement of its WireGuard keys).
	CodeClaimMissing Code = "ClaimMissing"
	// CodeClaimNotPublished: the reporting node's current claim (signed key advertisement) is not on its Node object.
	CodeClaimNotPublished Code = "ClaimNotPublished"
	// CodeClaimRejected: claims (signed key advertisements) under a node's name failed verification.
	CodeClaimRejected Code = "ClaimRejected"
	// CodeAdmissionPolicyIneffective: one of Kith's ValidatingAdmissionPolicies is missing or weakened.
	CodeAdmissionPolicyIneffective Code = "AdmissionPolicyIneffective"
	// CodeNodeMissing (error): the reporting node has no Node object.
	CodeNodeMissing Code = "NodeMissing"
	// CodePodCIDRMissing (error): the reporting node has no usable pod CIDR.
	CodePodCIDRMissing Code = "PodCIDRMissing"
	// CodePodCIDRRefused: a Node's pod CIDR is out of range or overlaps addresses that are in use.
	CodePodCIDRRefused Code = "PodCIDRRefused"
	// CodeNodeAddressRefused: an address of a Node belongs to a pod, a Service or another node.
	CodeNodeAddressRefused Code = "NodeAddressRefused"
	// CodePeerEndpointUnusable: a node advertises no usable WireGuard endpoint.
	CodePeerEndpointUnusable Code = "PeerEndpointUnusable"
	// CodeUnderlayAddressLost: the reporting node no longer has an address that matches the configuration.
	CodeUnderlayAddressLost Code = "UnderlayAddressLost"
	// CodeUnderlayMTUTooSmall: the node network cannot carry IPv6's minimum MTU inside the tunnel.
	CodeUnderlayMTUTooSmall Code = "UnderlayMTUTooSmall"
	// CodeMeshUpdateFailed: the agent cannot read the devices or save its keys.
	CodeMeshUpdateFailed Code = "MeshUpdateFailed"
)
