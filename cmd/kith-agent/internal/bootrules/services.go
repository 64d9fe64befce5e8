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
// kube-proxy sends no event, and is healthy before its first sync. It writes the rules of all Services at once, so a
// connection to the Service kubernetes stands for them. That Service has the first IP of one of the Service CIDRs.
func (g PodGuard) awaitsKubeProxy(ctx context.Context) bool {
	hasAPIService := func(cidr netip.Prefix) bool {
		dialer := net.Dialer{Timeout: apiServiceTimeout}
		conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(cidr.Masked().Addr().Next(), apiServicePort).String())
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		return err == nil
	}
	return len(g.services) > 0 && !slices.ContainsFunc(g.allServices, hasAPIService)
}
