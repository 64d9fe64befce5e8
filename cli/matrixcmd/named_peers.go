package matrixcmd

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// namesAPIServer reports whether n means the API server, and is not a word that names an object in known. It needs no
// access to namespace default.
func namesAPIServer(n names.Name, known names.Catalog) bool {
	return lookup.MeansAPIServer(n) && (n.Kind == names.Service || n.Kind == names.Labels || known.Check(n) != nil)
}

// noteNamedPeers prints what was assumed about the API server and the domains among endpoints.
func (p Printer) noteNamedPeers(c policy.Cluster, endpoints []matrix.Endpoint) {
	// Do not repeat the note about placeholders. manifest.Read has already returned it if a policy names the API
	// server.
	if slices.ContainsFunc(endpoints, matrix.Endpoint.IsAPIServer) && c.APIServerIsPlaceholder() && len(manifest.APIServerNotes(c)) == 0 {
		fmt.Fprintln(p.Notes, "note:", manifest.PlaceholderAPIServerNote())
	}
	for _, e := range endpoints {
		if e.IsDomain() {
			fmt.Fprintf(p.Notes, "note: %s is treated as a domain with a placeholder IP; to evaluate ipBlock rules, specify its real IP\n", e.Name)
		}
	}
}
