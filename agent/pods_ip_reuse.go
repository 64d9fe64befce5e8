package agent

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/kithnet/kith/agent/hostport"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// releaseHoldsOfSyncedNodes notifies IPAM whenever an unsynced node follows the changes of pod IPs again.
func (pc *podComponent) releaseHoldsOfSyncedNodes(ctx context.Context) error {
	if err := pc.validatedNodes.Wait(ctx); err != nil {
		return nil // an empty list of nodes would end all holds
	}
	return pc.runOnPodChange(ctx, pc.nodeSynced, func() time.Time {
		if err := pc.ipam.UpdateHolds(); err != nil {
			return time.Now().Add(podPassRetryDelay) // flushJournal reports the error
		}
		return time.Time{}
	})
}

// clearReusedIPs deletes the conntrack entries of those IPs of a new attachment that an earlier pod had. It bypasses
// the limiter, which would delay the ADD to form a batch, and send resets in the name of the new pod.
//
// DEL has deleted them once, but packets recreate entries if another program flushes the table during DEL. An IP that
// the journal has never seen needs no dump.
func (pc *podComponent) clearReusedIPs(ips []netip.Addr) error {
	err := kernel.New("/proc/sys").DeleteByIP(pc.ipam.Reused(ips))
	if errors.Is(err, conntrack.ErrUnavailable) {
		return nil // DEL has warned about the missing kernel module
	}
	return err
}

// hostPortTargets returns the IPs that a new pod must not get, because a host port still leads to them.
func (pc *podComponent) hostPortTargets(pod cni.Pod) []netip.Addr {
	if pod == (cni.Pod{}) {
		return nil // runtimes poll STATUS, which must not read all of kube-proxy's rules
	}
	ips, err := hostport.RemainingTargets()
	if err != nil {
		pc.log.Warn("failed to read the NAT rules of host ports", "error", err)
	}
	return ips
}
