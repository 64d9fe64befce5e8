package agent

import (
	"errors"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/nft"
)

// kernelSupport has an error for each missing kernel feature that traffic to node IPs needs.
type kernelSupport struct {
	// With conntrack labels, a reply takes the same path as its request: inside or outside the tunnel.
	conntrackLabelsErr error
	policyRoutingErr   map[overlay.Family]error
}

// probeKernel records a feature as missing only if the kernel says so, because that turns encryption off.
func (mc *meshComponent) probeKernel() {
	if err := nft.CheckConntrackLabels(); errors.Is(err, unix.EOPNOTSUPP) {
		mc.kernel.conntrackLabelsErr = err
		mc.log.Warn("replies cannot follow their request into or out of the tunnel; see nodeTraffic.exemptPorts and virtualIPs", "error", err)
	}
	mc.kernel.policyRoutingErr = map[overlay.Family]error{
		overlay.IPv4: mc.device.CheckPolicyRouting(overlay.IPv4), overlay.IPv6: mc.device.CheckPolicyRouting(overlay.IPv6),
	}
}

// checkPodsToNodesSupport returns why this node cannot tunnel the connections of pods to nodes, or nil if it can.
func (mc *meshComponent) checkPodsToNodesSupport(self overlay.Node) error {
	for _, cidr := range self.PodCIDRs {
		if err := mc.kernel.policyRoutingErr[overlay.FamilyOf(cidr.Addr())]; err != nil {
			return err
		}
	}
	return mc.kernel.conntrackLabelsErr
}

func (mc *meshComponent) podsToNodesProblems() []agentapi.Problem {
	self, _ := mc.validatedNodes.Get(mc.node)
	err := mc.checkPodsToNodesSupport(self)
	if err == nil || !mc.cfg.EncryptPodsToNodes && !mc.cfg.EncryptNodes {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodeNodeTrafficUnencrypted, Detail: err.Error(),
		Effect: "Connections between pods and this node's IPs, or between its pods and other nodes' IPs, are not encrypted.",
		Remedy: "Use a kernel with that option, or set encryptPodsToNodes to false.",
	})}
}

// vpnIPs returns the node's IPs that are on a VPN device. An IP that is on no interface keeps its advertised state, so
// that a restart of the VPN changes nothing on the other nodes.
func (mc *meshComponent) vpnIPs(self overlay.Node) []netip.Addr {
	assigned, _ := mc.localNode.Interfaces.Addresses() // engine.LocalNode reports the error
	_, advertised := overlay.ParseNodeTraffic(self.NodeTraffic)
	return slices.DeleteFunc(self.TunnelIPs(), func(addr netip.Addr) bool {
		if i := slices.IndexFunc(assigned, func(p overlay.InterfaceAddr) bool { return p.Addr == addr }); i >= 0 {
			return !assigned[i].IsOnVPN
		}
		return !slices.Contains(advertised, addr)
	})
}

// awaitsPodsAdvertisement reports whether a new Node must not start pods yet. Their connections to other nodes' IPs are
// tunneled only once the mesh has been applied for a Node that advertises that. Any other Node has pods already, and
// may need to start a webhook's pod before it can be annotated.
func (mc *meshComponent) awaitsPodsAdvertisement(state engine.State) bool {
	self, found := mc.validatedNodes.Get(mc.node)
	if !found || *mc.joinedUID.Load() == self.UID {
		return false
	}
	isOff := !mc.cfg.EncryptPodsToNodes && !mc.cfg.EncryptNodes
	isAdvertised := state.Mesh.AcceptsPodTraffic && overlay.AcceptsPods(self.NodeTraffic)
	if isOff || isAdvertised {
		mc.joinedUID.Store(&self.UID)
		mc.diskCache.MarkDirty()
		return false
	}
	return overlay.AcceptsPods(state.Advertisement.NodeTraffic)
}
