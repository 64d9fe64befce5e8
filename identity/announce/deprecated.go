package announce

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
)

// Say is the former name of Announce.
//
// Deprecated: Use Announce.
func (a *Announcer) Say(p identity.Pin, addresses []netip.Addr) error {
	return a.Announce(p, addresses)
}

// Unsay is the former name of Withdraw.
//
// Deprecated: Use Withdraw.
func (a *Announcer) Unsay(addresses []netip.Addr) error { return a.Withdraw(addresses) }
