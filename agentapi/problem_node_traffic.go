package agentapi

// Problems of node encryption, sites and migration. Those marked as errors have SeverityError; the others are warnings.
const (
	// CodeMigrationUnencrypted: a node still uses the previous CNI plugin.
	CodeMigrationUnencrypted Code = "MigrationUnencrypted"
	// CodeNodeTrafficUnencrypted: encryptNodes is set, but traffic to a node's address stays outside the tunnel.
	CodeNodeTrafficUnencrypted Code = "NodeTrafficUnencrypted"
	// CodeCleartextFromPeer: unencrypted packets recently arrived from the address of a node that should use the
	// tunnel.
	CodeCleartextFromPeer Code = "CleartextFromPeer"
	// CodeDuplicateNodeAddress: two Nodes have the same address.
	CodeDuplicateNodeAddress Code = "DuplicateNodeAddress"
	// CodeSitesUnsupported: the agent of a node in another site (NAT domain) is too old to support multiple sites, or
	// is still starting.
	CodeSitesUnsupported Code = "SitesUnsupported"
	// CodeHubEndpointInvalid: a node's public endpoint cannot be used.
	CodeHubEndpointInvalid Code = "HubEndpointInvalid"
	// CodeHubMissing: the cluster has several sites, but no hub (a node with a public endpoint that relays between
	// sites).
	CodeHubMissing Code = "HubMissing"
	// CodeHubUnreachable: a hub (relay node) does not respond. The severity is error if no hub responds.
	CodeHubUnreachable Code = "HubUnreachable"
)
