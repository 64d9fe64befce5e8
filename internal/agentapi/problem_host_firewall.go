package agentapi

// Problems with a node's other firewalls, besides [CodeFirewallDropsPodTraffic].
const (
	// CodeFirewallDropsNodeTraffic means that another firewall drops the node's own traffic on Kith's interfaces.
	CodeFirewallDropsNodeTraffic Code = "FirewallDropsNodeTraffic"
	// CodeFirewallRuleBypassed means that Kith accepts pod traffic before a drop rule of iptables' FORWARD chain.
	CodeFirewallRuleBypassed Code = "FirewallRuleBypassed"
	// CodePodTrafficDiverted means that another firewall exempts pod traffic from conntrack, or passes it to a proxy.
	CodePodTrafficDiverted Code = "PodTrafficDiverted"
)
