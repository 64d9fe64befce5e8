package main

import (
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/fqdn"
)

// onDNSServersChanged tells the FQDN tracker which DNS servers' responses to trust: the cluster's, the configured ones
// and the node's.
func (a *agent) onDNSServersChanged() {
	nodeServers, err := wireguard.NameServers()
	if err != nil {
		a.log.Warn("failed to find the node's DNS servers; FQDN policies ignore their responses", "error", err)
	}
	cluster, known := a.dnsServerWatch.Addresses()
	a.fqdnTracker.SetServers(fqdn.Servers{
		Known: known, Cluster: cluster, Configured: a.cfg.Policy.NameServers, Node: nodeServers,
	})
}
