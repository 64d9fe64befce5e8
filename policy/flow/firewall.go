package flow

// FirewallTarget classifies a record of the node firewall by what the packet was addressed to.
type FirewallTarget string

// The targets of denied packets.
const (
	TargetConnection FirewallTarget = "connection" // a connection that was already open
	TargetServed     FirewallTarget = "served"     // a listening socket, a hostPort or a Service
	TargetUnserved   FirewallTarget = "unserved"   // a port on which nothing listens
)

// FirewallTargets returns all targets.
func FirewallTargets() []FirewallTarget {
	return []FirewallTarget{TargetConnection, TargetServed, TargetUnserved}
}

func (t FirewallTarget) suffix() string {
	return map[FirewallTarget]string{TargetConnection: ", open connection", TargetUnserved: ", nothing listens"}[t]
}
