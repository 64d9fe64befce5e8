package cluster

import "fmt"

// FenceHost keeps the nodes' IPv4 packets from leaving the cluster through this machine, which is the nodes' default
// gateway. Tests that remove or override Kith's routes call it, because pod packets then follow the default route, and
// this machine might forward them. Captures still see the dropped packets.
func (c *Cluster) FenceHost() error {
	v4, _ := underlaySubnets(c.Index)
	return runScript(c.underlayNetns(), fmt.Sprintf(`nft 'table bridge fence {
		chain forward { type filter hook forward priority 0; oifname "root" ip daddr != %s drop; }
	}'`, v4))
}
