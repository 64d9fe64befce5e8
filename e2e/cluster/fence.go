package cluster

import "fmt"

// FenceHost drops IPv4 packets that a node routes through this machine, which is its default gateway. Tests that remove
// or override Kith's routes use it, so that such packets stay in the cluster even if this machine forwards. Captures
// still see them.
func (c *Cluster) FenceHost() error {
	v4, _ := underlaySubnets(c.Index)
	return runScript(c.underlayNetns(), fmt.Sprintf(`nft 'table bridge fence {
		chain forward { type filter hook forward priority 0; oifname "root" ip daddr != %s drop; }
	}'`, v4))
}
