package host

import (
	"fmt"
	"slices"

	"github.com/google/nftables"

	"github.com/kithnet/kith/internal/linux/netwalk"
)

// hasKubeRouterChains reports whether either backend of iptables has the chains of kube-router's network policy
// controller, which k3s embeds. They remain after the controller has stopped.
func hasKubeRouterChains() (bool, error) {
	const forwardChain = "KUBE-ROUTER-FORWARD"
	if found, err := netwalk.HasLegacyChain("filter", forwardChain); found || err != nil {
		return found, err
	}
	conn, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	chains, err := conn.ListChains()
	if err != nil {
		return false, fmt.Errorf("list nftables chains: %w", err)
	}
	return slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == "filter" && c.Name == forwardChain }), nil
}
