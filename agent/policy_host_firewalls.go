package agent

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/agent/firewallcheck"
	"github.com/kithnet/kith/cni/firewall"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

// kithInterfacePrefix is the common name prefix of the pods' host-side veths and of the WireGuard devices.
const kithInterfacePrefix = "kith"

const (
	// firewallCheckInterval is the time between checks while no event arrives. The kernel sends no event for
	// iptables-legacy or for a new listening socket.
	firewallCheckInterval = 10 * time.Second
	// cleanFirewallCheckInterval applies instead after a check that found no problem. It leaves time to confirm a
	// problem within the 30 seconds after which kith status must fail.
	cleanFirewallCheckInterval = 20 * time.Second
	// firewallSettleTime is the minimum time between checks. A problem must last that long to be reported, because a
	// firewall passes through incomplete states while it reloads.
	firewallSettleTime = time.Second
	// firewallIdleRatio is the minimum ratio of a pause to the check before it, which limits the CPU use with many rules.
	firewallIdleRatio = 20
)

// hostFirewallManager keeps the node's other firewalls from dropping the cluster's traffic, and reports what they still
// drop. Until open is called, it reports no problems.
type hostFirewallManager struct {
	reconciler  *firewall.Reconciler
	reversePath firewallcheck.ReversePathDetector

	mu             sync.Mutex
	network        compile.Network
	dropProblems   []agentapi.Problem
	networkChanged task.Signal
}

func (f *hostFirewallManager) open(cfg config.Config) (err error) {
	if f.reconciler, err = firewall.Open(0, kithInterfacePrefix); err != nil {
		return err
	}
	f.reconciler.Options = firewall.Options{
		HonorForwardRules: cfg.HonorForwardRules,
		// The WireGuard ports are included because a hub relays one tunnel inside another.
		TunnelPorts: []uint16{cfg.Probe.Port, cfg.Announce.Port, cfg.WireGuard.Port, cfg.WireGuard.Port + 1},
	}
	f.reconciler.SetPodCIDRs(nil) // a rule that exempts pods cannot be recognized until the Nodes are known
	f.reversePath.SearchBeforeNodesAreKnown()
	return nil
}

// setNetwork sets the nodes whose traffic the firewalls must allow.
func (f *hostFirewallManager) setNetwork(n compile.Network) {
	if f.reconciler == nil {
		return
	}
	all := firewallcheck.Cluster{Network: n}.PodCIDRs()
	slices.SortFunc(all, netip.Prefix.Compare)
	f.reconciler.SetPodCIDRs(all)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.network = n
	f.networkChanged.Notify()
}

func (f *hostFirewallManager) problems() []agentapi.Problem {
	if f.reconciler == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Concat(f.dropProblems, f.reconciler.Problems())
}

// Problems describes the chains and rules that drop forwarded pod traffic.
func (f *hostFirewallManager) Problems() []string {
	return agentapi.ProblemTexts(slices.DeleteFunc(f.problems(), func(p agentapi.Problem) bool { return p.Code != agentapi.CodeFirewallDropsPodTraffic }))
}

// maintainAcceptRules restores Kith's rules in iptables whenever a firewall changes, and logs conflicting rules.
func (pc *policyComponent) maintainAcceptRules(ctx context.Context) error {
	return pc.hostFirewalls.reconciler.Run(ctx, func(problems []string, err error) {
		if err != nil {
			pc.log.Warn("failed to inspect the node's other firewalls", "error", err)
		} else if len(problems) > 0 {
			pc.log.Warn("rules of another firewall drop pod traffic or are bypassed", "problems", problems)
		}
	})
}

// checkHostFirewalls records the traffic that the node's other firewalls drop, until ctx is canceled.
func (pc *policyComponent) checkHostFirewalls(ctx context.Context) error {
	return repeatHostFirewallCheck(ctx, pc.findDroppedTraffic, pc.setDroppedTraffic, pc.hostFirewalls.reconciler.Changed(), pc.hostFirewalls.networkChanged.Subscribe())
}

func repeatHostFirewallCheck(ctx context.Context, check func() []agentapi.Problem, record func([]agentapi.Problem), rulesChanged, networkChanged <-chan struct{}) error {
	wasClean := true
	for {
		start := time.Now()
		found := check()
		unconfirmed := wasClean && len(found) > 0
		wasClean = len(found) == 0
		if !unconfirmed {
			record(found)
		}
		interval := firewallCheckInterval
		if wasClean {
			interval = cleanFirewallCheckInterval
		}
		due := task.AfterAligned(interval)
		if !task.Sleep(ctx, min(max(firewallSettleTime, firewallIdleRatio*time.Since(start)), firewallCheckInterval)) {
			return nil
		}
		if unconfirmed {
			continue
		}
		select {
		case <-ctx.Done():
			return nil
		case <-rulesChanged:
		case <-networkChanged:
		case <-due:
		}
	}
}

func (pc *policyComponent) findDroppedTraffic() []agentapi.Problem {
	pc.hostFirewalls.mu.Lock()
	cluster := firewallcheck.Cluster{Network: pc.hostFirewalls.network}
	pc.hostFirewalls.mu.Unlock()
	cluster.IsHub = cluster.Exceptions.Relay.IsValid() &&
		slices.ContainsFunc(pc.validatedNodes.List(), func(n overlay.Node) bool { return n.Name == pc.node && n.Hub != "" })
	for _, n := range pc.validatedNodes.List() {
		cluster.SecondaryIPs = append(cluster.SecondaryIPs, n.SecondaryIPs...)
	}
	conflicts, searchErr := pc.updateReversePathChecks(cluster.Network)
	found, err := firewallcheck.Check(cluster)
	if err := errors.Join(searchErr, err); err != nil {
		return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeFirewallDropsPodTraffic, Cause: agentapi.CauseCheckFailed,
			Detail: "the node's other firewalls could not be checked: " + err.Error(),
		})}
	}
	return append(found, conflicts...)
}

// updateReversePathChecks updates the table and the mesh if a strict check has appeared. It returns the problems of the
// checks that drop Kith's packets.
func (pc *policyComponent) updateReversePathChecks(n compile.Network) ([]agentapi.Problem, error) {
	strict := &pc.hostFirewalls.reversePath
	before := len(strict.Families())
	conflicts, err := strict.Search(n)
	if len(strict.Families()) > before {
		pc.propagateNodes()
		pc.nodeWatch.Touch()
	}
	return conflicts, err
}

func (pc *policyComponent) setDroppedTraffic(found []agentapi.Problem) {
	pc.hostFirewalls.mu.Lock()
	defer pc.hostFirewalls.mu.Unlock()
	switch {
	case slices.Equal(found, pc.hostFirewalls.dropProblems):
	case len(found) > 0:
		pc.log.Warn("other software on this node interferes with cluster traffic", "problems", agentapi.ProblemTexts(found))
	default:
		pc.log.Info("other software on this node no longer interferes with cluster traffic")
	}
	pc.hostFirewalls.dropProblems = found
}
