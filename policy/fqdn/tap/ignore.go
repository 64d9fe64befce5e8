package tap

import (
	"encoding/binary"
	"net/netip"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

// Ignore makes the tap deliver some responses without inspecting or reporting them: those for whose destination match
// returns true. It must be called before Run.
func (t *Tap) Ignore(match func(client netip.AddrPort) bool) { t.ignoredClient = match }

// ignores reports whether the function passed to Ignore matches a packet, which may be truncated after its ports.
func (t *Tap) ignores(packet []byte) bool {
	_, pod, ok := dns.PacketIPs(packet)
	if !ok || t.ignoredClient == nil {
		return false
	}
	ipHeaderLen := 40
	if pod.Is4() {
		ipHeaderLen = int(packet[0]&15) * 4
	}
	return len(packet) >= ipHeaderLen+4 && t.ignoredClient(netip.AddrPortFrom(pod, binary.BigEndian.Uint16(packet[ipHeaderLen+2:])))
}
