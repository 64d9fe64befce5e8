package agentapi

// Problems of node encryption, sites and migration. They are warnings unless their comment gives another severity.
const (
	// CodeMigrationUnencrypted means that a node still uses the previous CNI plugin.
	CodeMigrationUnencrypted Code = "MigrationUnencrypted"
	// CodeNodeTrafficUnencrypted means that encryptNodes is set, but traffic to a node's address stays outside the
	// tunnel.
	CodeNodeTrafficUnencrypted Code = "NodeTrafficUnencrypted"
	// CodeCleartextFromPeer means that unencrypted packets recently arrived from the address of a node that should use
	// the tunnel.
	CodeCleartextFromPeer Code = "CleartextFromPeer"
	// CodeDuplicateNodeAddress means that two Nodes have the same address.
	CodeDuplicateNodeAddress Code = "DuplicateNodeAddress"
	// CodeSitesUnsupported means that the agent of a node in another site (NAT domain) does not advertise support for
	// sites yet. It is still starting or, without encryptPodsToNodes, has not seen the second site.
	CodeSitesUnsupported Code = "SitesUnsupported"
	// CodeHubEndpointInvalid means that a node's public endpoint cannot be used.
	CodeHubEndpointInvalid Code = "HubEndpointInvalid"
	// CodeHubMissing means that the cluster has several sites, but no hub (a node with a public endpoint that relays
	// between sites).
	CodeHubMissing Code = "HubMissing"
	// CodeHubUnreachable means that a hub (relay node) does not respond. The severity is error if no hub responds.
	CodeHubUnreachable Code = "HubUnreachable"
)
