package agent

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linkwatch"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// guardedPodRanges returns the addresses that only pods can have. The result is nil only while the cluster's pod range
// has not been read, so that the enforcer keeps the previous agent's guard.
func (a *agent) guardedPodRanges(nodes []overlay.Node) []netip.Prefix {
	hasRead := a.mesh.reservedRanges.HasRead() // before Get, so that the bounds are not older
	bounds := a.mesh.reservedRanges.Get()
	if !hasRead && len(bounds.Within) == 0 {
		return nil
	}
	// The bounds may not have the API server's current IPs, and an agent that is cut off from it cannot recover.
	for _, endpoint := range a.policy.apiServerWatch.Endpoints() {
		bounds.Reserved = append(bounds.Reserved, overlay.Reserve(endpoint.Addr(), overlay.APIServer))
	}
	ranges, err := a.podRange.Guarded(&a.cfg, bounds, nodes)
	if err != nil {
		a.log.Warn("failed to look for networks in the pod range; packets for a new one are dropped", "error", err)
	}
	return append([]netip.Prefix{}, ranges...) // not nil, so that an empty result ends the guard
}

// followPodRangeRoutes updates the guard of the pod range when a route into that range changes, as with a VPN.
func (a *agent) followPodRangeRoutes(ctx context.Context) error {
	groups := []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR}
	isRelevant := func(m linkwatch.Message) bool {
		if m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE {
			return a.podRange.Concerns(m)
		}
		// The kernel does not report the IPv4 routes that go with an interface or its address. A pod's veth counts
		// too, because its route is specific if the Node has registered again with another pod CIDR.
		mayDeleteRoutes := m.Header.Type == unix.RTM_DELLINK || changesNodeInterface(m)
		return mayDeleteRoutes && a.podRange.HasSpecificRoutes()
	}
	return watchRtnetlink(ctx, groups, isRelevant, func() {
		// The kernel deletes those routes after its notification. The pause also limits the dumps while routes flap.
		task.Sleep(ctx, 500*time.Millisecond)
		a.podRange.RoutesChanged()
	})
}
