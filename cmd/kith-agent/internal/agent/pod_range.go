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

// podRangeTimeout is how long the first write of the table waits for kubeadm's pod range. Policies must not wait longer.
const podRangeTimeout = 5 * time.Second

// awaitPodRange waits until the pod range has been read, so that the first write keeps the previous agent's guard.
func (a *agent) awaitPodRange(ctx context.Context) {
	if len(a.cfg.PodCIDRs) == 0 {
		limited, cancel := context.WithTimeout(ctx, podRangeTimeout)
		defer cancel()
		a.mesh.reservedRanges.Wait(limited)
	}
}

// guardedPodRanges returns the addresses that only pods can have.
func (a *agent) guardedPodRanges(nodes []overlay.Node) []netip.Prefix {
	ranges, err := a.podRange.Guarded(&a.cfg, a.mesh.reservedRanges.Get(), nodes)
	if err != nil {
		a.log.Warn("failed to look for networks in the pod range; packets for a new one are dropped", "error", err)
	}
	return ranges
}

// followPodRangeRoutes updates the guard of the pod range when a route into that range changes, as with a VPN.
func (a *agent) followPodRangeRoutes(ctx context.Context) error {
	return watchRoutes(ctx, a.podRange.Concerns, func() {
		a.podRange.RoutesChanged()
		task.Sleep(ctx, time.Second) // limits the dumps while routes flap
	})
}

// watchRoutes calls onChange once, and then after each relevant notification of a route.
func watchRoutes(ctx context.Context, relevant func(linkwatch.Message) bool, onChange func()) error {
	return watchRtnetlink(ctx, []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE}, relevant, onChange)
}
