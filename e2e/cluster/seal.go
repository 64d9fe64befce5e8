package cluster

import (
	"errors"
	"fmt"
	"strings"
)

// sealRuleset filters the bridge port that leads to this machine. Its arguments are the node network's prefix and this
// machine's IP, for IPv4 and then for IPv6, followed by the table's family and the start of the chain. The rules also
// check the source, because this machine would send its reply to any other source along its own default route.
const sealRuleset = `table %[5]s seal
delete table %[5]s seal
table %[5]s seal {
	chain to_machine {
		%[6]s
		meta protocol arp accept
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
	var errs []error
	// The kernel of WSL 2 lacks the bridge family, and Linux before 5.16 lacks the egress hook.
	for _, hook := range []struct{ family, start string }{
		{"netdev", `type filter hook egress device "root" priority 0`},
		{"bridge", `type filter hook forward priority 0; oifname != "root" accept`},
	} {
		ruleset := fmt.Sprintf(sealRuleset, v4, hostAddr(v4, machineHostNumber), v6, hostAddr(v6, machineHostNumber), hook.family, hook.start)
		err := runScript(c.underlayNetns(), "nft "+shellQuote(ruleset))
		if err == nil {
			return nil
		}
		firstLine, _, _ := strings.Cut(err.Error(), "\n") // nft repeats the error for each rule
		errs = append(errs, fmt.Errorf("%s family: %s", hook.family, firstLine))
	}
	return fmt.Errorf("%w\nThe cluster cannot be sealed without the egress hook or the bridge family of nftables: %s", errors.Join(errs...), remedyUseOtherKernel)
}
