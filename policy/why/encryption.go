package why

// Encryption is whether Kith encrypts a connection on the network.
type Encryption string

// The values of Encryption. A connection with any hop outside the tunnel is Unencrypted.
const (
	Encrypted         Encryption = "encrypted"
	Unencrypted       Encryption = "unencrypted"
	SameNode          Encryption = "same-node"
	EncryptionUnknown Encryption = "unknown"
)

// encryption determines whether the connection is encrypted, from the route lookups of the nodes that send or forward
// it.
func (c *connectionPath) encryption(agents agentResponses) Encryption {
	switch {
	case agents.first().isDroppedInPodRange():
		return "" // no packet leaves the node
	case c.hasAPIServerPlaceholder():
		return EncryptionUnknown
	case c.from.node == "" || c.to.node == "":
		return Unencrypted
	case agents.first().isDivertedInSourcePod():
		return EncryptionUnknown
	case c.from.node == c.to.node && (c.dnatNode == "" || c.dnatNode == c.from.node):
		return SameNode
	}
	result := Encrypted
	for i := range len(agents.requests) - 1 {
		switch trace := agents.byIndex(i).NodeTrace; {
		case trace == nil || trace.Encrypted == nil:
			result = EncryptionUnknown
		case !*trace.Encrypted:
			return Unencrypted
		}
	}
	return result
}
