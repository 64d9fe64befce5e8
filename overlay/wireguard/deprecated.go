package wireguard

import (
	"errors"
	"net/netip"

	"github.com/kithnet/kith/overlay"
)

// Deprecated: Use overlay.PeerStatus.
type PeerStatus = overlay.PeerStatus

// Deprecated: Use Device.Carrier.
func PathMTU(endpoint netip.AddrPort) (int, error) {
	var r pathMTUReader
	mtu, err := r.read(endpoint)
	return mtu, errors.Join(err, r.close())
}
