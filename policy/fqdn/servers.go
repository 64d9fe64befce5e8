package fqdn

import (
	"log/slog"
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/policy/dns"
)

// Servers are the name servers that pods are to ask, as far as they are known.
type Servers struct {
	Known      bool         // it is known whether the cluster has some
	Cluster    []netip.Addr // those of its Services
	Configured []netip.Addr
	Node       []netip.Addr // those that the node itself asks
}

// SetServers hears the answers of these servers from now on.
func (t *Tracker) SetServers(s Servers) {
	heard := s.audience()
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.Known && !reflect.DeepEqual(heard, t.logged) {
		logServers(t.log, heard)
		t.logged = heard
	}
	if reflect.DeepEqual(heard, t.servers) {
		return
	}
	t.servers = heard
	t.retune()
}

// audience has each server once. Where the cluster's are not known and none is configured, each server may be one of them.
func (s Servers) audience() dns.Audience {
	all := slices.Concat(s.Cluster, s.Configured, s.Node)
	slices.SortFunc(all, netip.Addr.Compare)
	return dns.Audience{Servers: slices.Compact(all), AnyServer: len(s.Cluster) == 0 && len(s.Configured) == 0 || !s.Known}
}

func logServers(log *slog.Logger, heard dns.Audience) {
	if heard.AnyServer {
		log.Warn("no Service with the label k8s-app=kube-dns in kube-system: FQDN policies trust every DNS server; list yours in policy.nameServers")
		return
	}
	log.Info("FQDN policies trust these DNS servers and 169.254.0.0/16", "servers", heard.Servers)
}
