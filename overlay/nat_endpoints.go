package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/overlay/claim"
)

// NATEndpointsAnnotation is the Node annotation in which the agent of a hub (a node that relays between sites)
// publishes its [NATEndpoints].
const NATEndpointsAnnotation = "kith.network/nat-endpoints"

// maxNATEndpointsBytes limits the annotation to half of the size that the API server allows for all annotations.
const maxNATEndpointsBytes = 128 << 10

// NATEndpoints are the public IPs and ports from which a hub receives packets from the nodes of other sites, by node
// name and WireGuard device. Other nodes try them for NAT hole punching. The endpoints need no signature, because only
// the named node can complete a WireGuard handshake at its endpoint.
type NATEndpoints map[string][claim.Lanes]netip.AddrPort

// String returns one line per node, with the node's name and endpoints. Nodes that do not fit in maxNATEndpointsBytes
// are omitted, so traffic to them keeps going through a hub.
func (e NATEndpoints) String() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(e)) {
		line := fmt.Sprintf("%s %s %s\n", name, e[name][0], e[name][1])
		if b.Len()+len(line) > maxNATEndpointsBytes {
			break
		}
		b.WriteString(line)
	}
	return b.String()
}

// ParseNATEndpoints parses the output of [NATEndpoints.String]. It skips invalid lines, and returns an empty map if
// text exceeds the size limit.
func ParseNATEndpoints(text string) NATEndpoints {
	out := NATEndpoints{}
	if len(text) > maxNATEndpointsBytes {
		return out
	}
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) != 1+claim.Lanes {
			continue
		}
		first, err0 := ParseEndpoint(fields[1], 0)
		second, err1 := ParseEndpoint(fields[2], 0)
		if err0 == nil && err1 == nil {
			out[fields[0]] = [claim.Lanes]netip.AddrPort{first, second}
		}
	}
	return out
}
