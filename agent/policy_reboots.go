package agent

import (
	"github.com/kithnet/kith/overlay"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
)

// setBootIDs passes the other nodes' boot IDs to the watcher, which resets the connections that a reboot has ended.
func (pc *policyComponent) setBootIDs(nodes []overlay.Node) {
	if !pc.resetsConnections() {
		return
	}
	boots := make(map[string]resetcontroller.Boot, len(nodes))
	for _, n := range nodes {
		// A node of another CNI plugin announces no pods, and may use any IP of its pod CIDRs itself, as flannel does.
		if n.Name != pc.node && n.SigningKey != "" {
			boots[n.Name] = resetcontroller.Boot{ID: n.BootID, PodCIDRs: n.PodCIDRs}
		}
	}
	pc.denialWatcher.SetBoots(boots)
}
