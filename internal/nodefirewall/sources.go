package nodefirewall

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
)

// service is what a client connects to.
type service struct {
	protocol identity.Protocol
	port     uint16
	toPod    bool
}

func (f Filter) isManagement(s service) bool {
	return s.protocol == identity.TCP && !s.toPod && slices.Contains(f.ManagementPorts(), s.port)
}

func (f Filter) managementSources() (all []netip.Prefix) {
	for _, o := range f.Objects {
		all = append(all, o.Management.From...)
	}
	return all
}

// allowedSources returns the clients that the objects let reach s.
func (f Filter) allowedSources(s service) (all []netip.Prefix) {
	everybody := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	if len(f.Objects) == 0 || f.isManagement(s) && !f.Restricted {
		return everybody
	}
	if f.isManagement(s) {
		all = f.managementSources()
	}
	for _, o := range f.Objects {
		for _, r := range o.Rules {
			if !r.matchesPort(s.protocol, s.port) {
				continue
			}
			if r.From == nil {
				return everybody
			}
			all = append(all, r.From...)
		}
	}
	return all
}
