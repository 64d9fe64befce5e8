package agent

import (
	"context"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cni/firewall"
	"github.com/kithnet/kith/policy/compile"
)

// kithInterfacePrefix is the common name prefix of the pods' host-side veths and of the WireGuard devices.
const kithInterfacePrefix = "kith"

// hostFirewallManager keeps the node's other firewalls from dropping pod traffic. Until open is called, it reports no
// problems.
type hostFirewallManager struct{ keeper *firewall.Keeper }

func (f *hostFirewallManager) open() (err error) {
	f.keeper, err = firewall.Open(0, kithInterfacePrefix)
	return err
}

// setNetwork gives the firewall keeper the cluster's pod CIDRs, so that it recognizes existing rules that accept pod
// traffic by CIDR.
func (f *hostFirewallManager) setNetwork(n compile.Network) {
	if f.keeper == nil {
		return
	}
	var all []netip.Prefix
	for _, node := range n.Nodes {
		all = append(all, node.PodCIDRs...)
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	f.keeper.SetNetworks(all)
}

// Problems describes the chains that drop pod traffic and that the agent cannot fix.
func (f *hostFirewallManager) Problems() []string {
	if f.keeper == nil {
		return nil
	}
	return f.keeper.Problems()
}

// keepFirewallsOpen allows pod traffic in other firewalls whenever they change, and logs those that it cannot fix.
func (pc *policyComponent) keepFirewallsOpen(ctx context.Context) error {
	return pc.firewalls.keeper.Run(ctx, func(problems []string, err error) {
		switch {
		case err != nil:
			pc.log.Warn("failed to inspect the node's other firewalls", "error", err)
		case len(problems) > 0:
			pc.log.Warn("another firewall on this node drops pod traffic", "problems", problems)
		default:
			pc.log.Info("no other firewall on this node drops pod traffic")
		}
	})
}
