package bootrules

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

const (
	apiServicePort = 443
	// apiServiceTimeout may be too short for a slow API server. That only keeps the boot guard for longer.
	apiServiceTimeout = 3 * time.Second
)

// awaitsKubeProxy reports whether packets for the guarded Service CIDRs would still follow the default route. The agent
// can be ready before kube-proxy, because it also knows the API server's endpoints.
//
// kube-proxy sends no event, and is healthy before its first sync. It writes the rules of all Services of an IP family
// at once, so this method tests one Service: default/kubernetes, which has the first IP of a Service CIDR. The
// connection must be translated, because a transparent proxy or an outer cluster may answer on the default route.
func (r *Reconciler) awaitsKubeProxy(ctx context.Context, g PodTraffic) bool {
	hasAPIService := func(cidr netip.Prefix) bool {
		service := netip.AddrPortFrom(cidr.Masked().Addr().Next(), apiServicePort)
		conn, err := (&net.Dialer{Timeout: apiServiceTimeout}).DialTCP(ctx, "tcp", netip.AddrPort{}, service)
		if err != nil {
			return false
		}
		defer func() { _ = conn.Close() }() // nothing was sent
		local := conn.LocalAddr().(*net.TCPAddr).AddrPort()
		client := netip.AddrPortFrom(local.Addr().Unmap(), local.Port())
		usesIPVS := client.Addr() == service.Addr() // IPVS puts the ClusterIPs on an interface
		return usesIPVS || r.IsTranslated(client, service)
	}
	return len(g.services) > 0 && !slices.ContainsFunc(g.allServices, hasAPIService)
}
