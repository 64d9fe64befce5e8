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
func (c *connectionPath) encryption(h agentResponses) Encryption {
	switch {
	case h.first().isDroppedInPodRange():
		return "" // no packet leaves the node
	case c.hasAPIServerPlaceholder():
		return EncryptionUnknown
	case c.from.node == "" || c.to.node == "":
		return Unencrypted
	case h.first().isDivertedInSourcePod():
		return EncryptionUnknown
	case c.from.node == c.to.node && (c.dnatNode == "" || c.dnatNode == c.from.node):
		return SameNode
	}
	result := Encrypted
	for i := range len(h.requests) - 1 {
		switch p := h.byIndex(i).NodeTrace; {
		case p == nil || p.Encrypted == nil:
			result = EncryptionUnknown
		case !*p.Encrypted:
			return Unencrypted
		}
	}
	return result
}
