package matrix

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
)

// Owner returns the newest pod with IP a, or false if there is none.
func (m *Matrix) Owner(a netip.Addr) (identity.PodKey, bool) {
	p := m.podByAddr[a]
	if p == nil {
		return identity.PodKey{}, false
	}
	return p.Key(), true
}
