package reach

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/internal/peerkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// namesAPIServer reports whether n is the Service default/kubernetes, the selector of the API server peer, or the word
// api-server while no object in known has that name. It needs no access to namespace default.
func namesAPIServer(n names.Name, known names.Catalog) bool {
	switch n.Kind {
	case names.Service:
		return n.Namespace == "default" && n.Name == "kubernetes"
	case names.Labels:
		return n.Selector.String() == peerkeys.Peer+"="+peerkeys.APIServer
	case names.Host, names.Namespace, names.Domain:
		return (n.Text == peerkeys.APIServer || n.Text == "kubernetes.default") && known.Check(n) != nil
	}
	return false
}

// noteNamedPeers prints what was assumed about the API server and the domains among ends.
func (p Printer) noteNamedPeers(c policy.Cluster, ends []matrix.End) {
	// If a policy names the API server, the note about its placeholders came with the manifests.
	if slices.ContainsFunc(ends, matrix.End.IsAPIServer) && c.APIServerIsPlaceholder() && len(manifest.APIServerNotes(c)) == 0 {
		fmt.Fprintln(p.Notes, "note:", manifest.PlaceholderAPIServerNote())
	}
	for _, e := range ends {
		if e.IsDomain() {
			fmt.Fprintf(p.Notes, "note: %s is treated as a domain with a placeholder IP; to evaluate ipBlock rules, specify its real IP\n", e.Name)
		}
	}
}
