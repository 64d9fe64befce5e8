package fqdn

import (
	"log/slog"
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

// Servers lists the DNS servers whose responses FQDN policies trust.
type Servers struct {
	Known         bool         // the watch of the cluster's DNS Service has synced
	Cluster       []netip.Addr // IPs of the cluster's DNS Service and its endpoints
	ConfiguredIPs []netip.Addr
	Node          []netip.Addr // the node's own resolvers
}

// SetServers replaces the set of trusted DNS servers.
func (t *Tracker) SetServers(s Servers) {
	filter := s.captureFilter()
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.Known && !reflect.DeepEqual(filter, t.loggedServers) {
		logTrustedServers(t.log, filter)
		t.loggedServers = filter
	}
	if reflect.DeepEqual(filter, t.trustedServers) {
		return
	}
	t.trustedServers = filter
	t.syncTap()
}

// Trusts reports whether FQDN policies learn IPs from the responses of a DNS server.
func (t *Tracker) Trusts(server netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.trustedServers.AnyServer || slices.Contains(t.trustedServers.Servers, server) || server.Is4() && server.IsLinkLocalUnicast()
}

// captureFilter returns a DNS capture filter that trusts the servers in s, without duplicates. The filter trusts every
// server in two cases: the DNS Service watch has not synced yet, or there are neither cluster nor configured servers.
func (s Servers) captureFilter() dns.CaptureFilter {
	all := slices.Concat(s.Cluster, s.ConfiguredIPs, s.Node)
	slices.SortFunc(all, netip.Addr.Compare)
	return dns.CaptureFilter{Servers: slices.Compact(all), AnyServer: len(s.Cluster) == 0 && len(s.ConfiguredIPs) == 0 || !s.Known}
}

func logTrustedServers(log *slog.Logger, filter dns.CaptureFilter) {
	if filter.AnyServer {
		log.Warn("no Service with the label k8s-app=kube-dns in kube-system: FQDN policies trust every DNS server; list yours in policy.nameServers")
		return
	}
	log.Info("FQDN policies trust these DNS servers and 169.254.0.0/16", "servers", filter.Servers)
}
