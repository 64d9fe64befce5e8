package agent

import (
	"context"
	"net/netip"
	"sync"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
)

// limitConnections applies connections.newPerSecond to each pod if it is set, and keeps pods from filling the conntrack
// table.
func (pc *policyComponent) limitConnections(ctx context.Context) error {
	if rate := pc.cfg.Connections.NewPerSecond; rate > 0 {
		if err := nft.CheckRateLimits(); err != nil {
			pc.log.Error("cannot enforce connections.newPerSecond", "error", err)
		} else {
			pc.enforcer.Update(func(c *compile.Compiler) { c.SetPodRateLimit(rate) })
		}
	}
	var cleanup sync.WaitGroup
	defer cleanup.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cleanup.Go(func() { pc.reclaimMeshPorts(ctx) })
	return pc.conntrackLimiter.Run(ctx)
}

// reclaimMeshPorts deletes stale conntrack entries that redirect Kith's own ports. A DNAT rule, such as a hostPort's,
// may have created them before Kith's table protected these ports. The entries would never expire, because peers keep
// sending.
func (pc *policyComponent) reclaimMeshPorts(ctx context.Context) {
	var reserved func(uint8, netip.AddrPort) bool
	written := func(c *compile.Compiler) bool { reserved = c.ReservedPortMatcher(); return true }
	if pc.enforcer.Await(ctx, func(*compile.Compiler) {}, written) != nil {
		return // the agent is stopping
	}
	if err := kernel.New("/proc/sys").DeleteRedirected(reserved); err != nil {
		pc.log.Warn("failed to delete conntrack entries that redirect mesh traffic", "error", err)
	}
}

// conntrackLimitRules applies the conntrack limiter's per-pod limits through the enforcer.
type conntrackLimitRules struct{ enforcer *enforce.Enforcer }

func (r conntrackLimitRules) SetLimits(all []compile.RateLimit) {
	r.enforcer.Update(func(c *compile.Compiler) { c.SetRateLimits(all) })
}
func (conntrackLimitRules) CheckRateLimits() error { return nft.CheckRateLimits() }
func (conntrackLimitRules) CheckTCPReset() error   { return nft.CheckTCPReset() }

// fastPathOptions returns the enforcer's options for the fast path, on which established connections skip policy
// evaluation.
func (pc *policyComponent) fastPathOptions() enforce.FastPath {
	if !pc.cfg.Policy.Offload {
		return enforce.FastPath{}
	}
	if err := nft.CheckConntrackMarks(); err != nil {
		pc.log.Info("policy.offload is unavailable; every packet is evaluated", "error", err)
		return enforce.FastPath{}
	}
	return enforce.FastPath{Mask: pc.cfg.Policy.ConntrackMarkMask, Drain: nft.Drain, ClearStamps: pc.conntrack.ClearMarks}
}
