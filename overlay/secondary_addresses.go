package overlay

import (
	"net/netip"
	"slices"
	"strings"
)

// SecondaryAddressesAnnotation is the Node annotation in which an agent publishes the IPs on its node's interfaces that
// the Node does not list, such as floating IPs and those from SLAAC. The mesh and the policies ignore these IPs.
const SecondaryAddressesAnnotation = "kith.network/secondary-addresses"

// MaxSecondaryAddresses limits the IPs in SecondaryAddressesAnnotation.
const MaxSecondaryAddresses = 64

// ParseSecondaryAddresses parses the value of SecondaryAddressesAnnotation. It skips entries that cannot be a node's IP.
func ParseSecondaryAddresses(value string) []netip.Addr {
	return slices.DeleteFunc(parseValidAddresses(value, MaxSecondaryAddresses), func(a netip.Addr) bool { return !isRoutableHost(a) })
}

// SelectSecondaryIPs returns the value of Node.SecondaryIPs for a node whose interfaces have the given IPs. If there
// are too many, it keeps the first ones.
func (n Node) SelectSecondaryIPs(interfaces []netip.Addr) (out []netip.Addr) {
	for _, a := range interfaces {
		if len(out) < MaxSecondaryAddresses && isRoutableHost(a) && !slices.Contains(n.Addresses, a) && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

func isRoutableHost(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }

// parseValidAddresses returns up to limit IPs of a comma-separated list, and skips malformed entries.
func parseValidAddresses(list string, limit int) (out []netip.Addr) {
	for text := range strings.SplitSeq(list, ",") {
		if addr, err := netip.ParseAddr(text); err == nil && len(out) < limit {
			out = append(out, addr)
		}
	}
	return out
}
