package peers

import "slices"

// ensureNFQueue works around kernels without the nftables queue expression, which kube-network-policies uses to
// receive packets. On such a kernel, it adds an iptables NFQUEUE rule that matches every new connection between pods,
// and notes the workaround.
func (l *Lab) ensureNFQueue(c *contender) error {
	const number = "98" // queue number in files/kube-network-policies.yaml
	probe := "add table inet probe; add chain inet probe c { type filter hook postrouting priority 0; }; add rule inet probe c queue num " + number
	if _, err := l.ExecOutput(c.node, "nft", "-c", probe); err == nil {
		return nil
	}
	c.setupNote = "the kernel has no queue for nf_tables, so that a rule of iptables hands over each new connection between pods, also of those that no policy isolates; the agent itself tries again and again, which costs it time; new connections are tried no faster than it decides on them, some milliseconds apart, and 0 ms means that the next one was denied"
	pods := l.PodCIDRs()[0].String()
	rule := []string{"POSTROUTING", "-m", "conntrack", "--ctstate", "NEW", "-s", pods, "-d", pods, "-j", "NFQUEUE", "--queue-num", number}
	command := func(what string) []string { return slices.Concat([]string{"iptables", "-t", "mangle", what}, rule) }
	if _, err := l.ExecOutput(c.node, command("-C")...); err == nil {
		return nil
	}
	_, err := l.ExecOutput(c.node, command("-A")...)
	return err
}
