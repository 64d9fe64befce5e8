package cluster

import "fmt"

// sealRuleset filters the bridge port that leads to this machine. Its arguments are the node network's prefix and this
// machine's IP, for IPv4 and then for IPv6. The rules also check the source, because this machine would send its reply
// to any other source along its own default route.
const sealRuleset = `table bridge seal
delete table bridge seal
table bridge seal {
	chain forward {
		type filter hook forward priority 0
		oifname != "root" accept
		ether type arp accept
		ip6 daddr { fe80::/10, ff02::/16, %[4]s } icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
		ip saddr %[1]s ip daddr %[2]s accept
		ip6 saddr %[3]s ip6 daddr %[4]s accept
		counter drop
	}
}`

// seal makes the underlay bridge pass to this machine only the packets that are addressed to its IPs on the node
// network. This machine is the nodes' default gateway, and would pass stray packets on to its own network if it has
// forwarding enabled, as with Docker. Captures still see the dropped packets.
func (c *Cluster) seal() error {
	v4, v6 := underlaySubnets(c.Index)
	ruleset := fmt.Sprintf(sealRuleset, v4, hostAddr(v4, machineHostNumber), v6, hostAddr(v6, machineHostNumber))
	return runScript(c.underlayNetns(), "nft "+shellQuote(ruleset))
}

// FenceHost keeps the nodes' packets from leaving the cluster through this machine.
//
// Deprecated: Up does this unless Spec.Open is set.
func (c *Cluster) FenceHost() error { return c.seal() }
