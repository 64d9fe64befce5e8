package firewallcheck

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// podInterfaceProblems reports an IPv4 link-local address on the host side of a pod's interface. A DHCP client that
// manages all interfaces adds one when it gets no lease, together with routes into that interface.
//
// The address is not deleted, because the client would add it again.
func (h host) podInterfaceProblems() []agentapi.Problem {
	// Only IPv4 addresses have a label, which starts with the name of the interface.
	i := slices.IndexFunc(h.addresses, func(a netlink.Addr) bool {
		return a.IP.IsLinkLocalUnicast() && strings.HasPrefix(a.Label, cni.HostVethPrefix)
	})
	if i < 0 {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodePodInterfaceConfigured,
		Detail: fmt.Sprintf("other software has added the address %s to the pod interface %s", h.addresses[i].IPNet, h.addresses[i].Label),
	})}
}
