package wireguard

import (
	"net/netip"

	"github.com/kithnet/kith/overlay"
)

// Deprecated: Use overlay.PeerStatus.
type PeerStatus = overlay.PeerStatus

// Deprecated: Use Device.Carrier.
func PathMTU(endpoint netip.AddrPort) (int, error) { return pathMTU(endpoint) }
