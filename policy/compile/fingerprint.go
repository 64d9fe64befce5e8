package compile

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/kithnet/kith/policy"
)

// fingerprints holds a hash of a policy's rules for each direction, or "" until it is needed.
type fingerprints [2]string

// fingerprint returns a hash of everything in p that affects its chain for a direction. It is part of the chain's name, so an edited
// policy gets a new chain, and packets in flight finish in the old one.
func (c *Compiler) fingerprint(p policy.Policy, d policy.Direction) string {
	known := c.fingerprints[p.Key()]
	if known[d] == "" {
		b := binary.BigEndian.AppendUint32(nil, uint32(p.Priority))
		for _, r := range *p.In(d) {
			b = appendRule(b, r)
		}
		sum := sha256.Sum256(b)
		known[d] = string(sum[:])
		c.fingerprints[p.Key()] = known
	}
	return known[d]
}

func appendRule(b []byte, r policy.Rule) []byte {
	b = fmt.Appendf(b, "%d %t %t %d %d\n", r.Action, r.AllPeers, r.AllPorts, len(r.Peers), len(r.Ports))
	for _, p := range r.Peers {
		if p.Block == nil {
			b = fmt.Appendf(b, "%t %q %q %q %q\n", p.OwnNamespace, selectorName(p.Namespaces), selectorName(p.Pods), selectorName(p.Nodes), p.Domains)
			continue
		}
		b = appendPrefix(b, p.Block.CIDR)
		for _, except := range p.Block.Except {
			b = appendPrefix(b, except)
		}
		b = append(b, '\n')
	}
	for _, p := range r.Ports {
		b = append(b, byte(p.Protocol), byte(p.First>>8), byte(p.First), byte(p.Last>>8), byte(p.Last), byte(len(p.Name)))
		b = append(b, p.Name...)
	}
	return b
}

func appendPrefix(b []byte, p netip.Prefix) []byte {
	addr := p.Addr().As16()
	return append(append(b, byte(p.Addr().BitLen()), byte(p.Bits())), addr[:]...)
}
