package status

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// printEncryption summarizes which traffic between the reporting nodes is encrypted, and how many tunnels each hub (a
// node that forwards traffic for nodes that cannot connect directly) relays.
func printEncryption(w io.Writer, nodes []cluster.NodeStatus) {
	sum := sumTotals(nodes)
	tunnels, relayed := sum.Tunnels, sum.RelayedPeers
	if tunnels == 0 {
		return
	}
	const podToPod, exceptExempt = "\nThe tunnels encrypt pod-to-pod traffic.", "to node IPs, except on exempt ports."
	switch fromPods, fromAll := sum.PodsToNodesEncrypted, sum.NodeTrafficEncrypted; {
	case fromPods == 0:
		fmt.Fprintln(w, podToPod, "Traffic to node IPs is not encrypted (see encryptPodsToNodes).")
	case fromAll == 0:
		fmt.Fprintln(w, podToPod, fromPods, "of", tunnels, "also encrypt pods' connections", exceptExempt)
		fmt.Fprintln(w, "The connections of nodes and hostNetwork pods to node IPs are not encrypted (see encryptNodes).")
	default:
		fmt.Fprintln(w, podToPod, fromAll, "of", tunnels, "also encrypt traffic", exceptExempt)
		if fromPods > fromAll {
			fmt.Fprintf(w, "Another %d encrypt only pods' connections to node IPs.\n", fromPods-fromAll)
		}
	}
	for _, hub := range slices.Sorted(maps.Keys(relayed)) {
		printLine(w, "%d of %d tunnels are relayed by %s.", relayed[hub], tunnels, hub)
	}
}

// formatPath returns "direct" if via is empty, and otherwise "via" followed by that name of the relaying node.
func formatPath(via string) string {
	if via == "" {
		return "direct"
	}
	return "via " + via
}
