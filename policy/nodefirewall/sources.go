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
	for _, o := range f.Firewalls {
		from, _ := o.Management.withLastConfirmed()
		all = append(all, from...)
	}
	return all
}

// withRules returns f with only the rules that keep accepts.
func (f Filter) withRules(keep func(Rule) bool) Filter {
	f.Firewalls = slices.Clone(f.Firewalls)
	for i, o := range f.Firewalls {
		f.Firewalls[i].Rules = slices.DeleteFunc(slices.Clone(o.Rules), func(r Rule) bool { return !keep(r) })
	}
	return f
}

// allowedSources returns the clients that the objects let reach s. It ignores the rules' destinations.
func (f Filter) allowedSources(s service) (all []netip.Prefix) {
	if len(f.Firewalls) == 0 || f.isManagement(s) && !f.Restricted {
		return allAddresses()
	}
	if f.isManagement(s) {
		all = f.managementSources()
	}
	for _, o := range f.Firewalls {
		for _, r := range o.Rules {
			if !r.matchesPort(s.protocol, s.port) {
				continue
			}
			if r.From == nil {
				return allAddresses()
			}
			all = append(all, r.From...)
		}
	}
	return all
}

func allAddresses() []netip.Prefix {
	return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}
