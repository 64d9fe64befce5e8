package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// FormatAddresses returns addrs as the comma-separated value of [AddressesAnnotation].
func FormatAddresses(addrs []netip.Addr) string {
	all := make([]string, len(addrs))
	for i, a := range addrs {
		all[i] = a.String()
	}
	return strings.Join(all, ",")
}

// ParseAddresses parses the value of [AddressesAnnotation]. It returns an error, and no addresses, if any address is
// invalid or there are more than maxAddresses.
func ParseAddresses(s string) ([]netip.Addr, error) {
	if s == "" {
		return nil, nil
	}
	fields := strings.Split(s, ",")
	if len(fields) > maxAddresses {
		return nil, fmt.Errorf("%d addresses, at most %d", len(fields), maxAddresses)
	}
	out := make([]netip.Addr, len(fields))
	for i, w := range fields {
		a, err := netip.ParseAddr(w)
		if err != nil {
			return nil, fmt.Errorf("address %d: %w", i+1, err)
		}
		out[i] = a.Unmap()
	}
	return out, nil
}

// FilterKnownIPs returns those of the node's known IPs (its advertised WireGuard endpoints and the IPs in its status)
// that are also in interfaces, the list of IPs assigned to the node's network interfaces.
func (n Node) FilterKnownIPs(interfaces []netip.Addr) []netip.Addr {
	var out []netip.Addr
	for _, a := range slices.Concat(n.EndpointIPs, n.InternalIPs, n.ExternalIPs) {
		if len(out) < maxAddresses && slices.Contains(interfaces, a) && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// AllIPs returns every IP that the node's agent or the Node's status lists, without duplicates. The agent's IPs come
// first, starting with the IP at which peers reach the node.
func (n Node) AllIPs() []netip.Addr {
	var out []netip.Addr
	for _, a := range slices.Concat(n.InterfaceIPs, n.InternalIPs, n.ExternalIPs) {
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// SplitVerified splits addrs into two lists. verified has the IPs that the node's agent has confirmed, by advertising
// them as WireGuard endpoints (n.EndpointIPs) or finding them on an interface (n.InterfaceIPs). unverified has the IPs
// that appear only in the Node's status. If the agent has published nothing, as on a node without Kith, the first
// InternalIP of each family counts as confirmed.
func (n Node) SplitVerified(addrs []netip.Addr) (verified, unverified []netip.Addr) {
	noAgent := len(n.EndpointIPs) == 0 && len(n.InterfaceIPs) == 0
	for _, a := range addrs {
		first := slices.IndexFunc(n.InternalIPs, func(have netip.Addr) bool { return have.Is4() == a.Is4() })
		if slices.Contains(n.EndpointIPs, a) || slices.Contains(n.InterfaceIPs, a) || noAgent && first >= 0 && n.InternalIPs[first] == a {
			verified = append(verified, a)
		} else {
			unverified = append(unverified, a)
		}
	}
	return verified, unverified
}
