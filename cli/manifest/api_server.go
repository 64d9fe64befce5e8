package manifest

import (
	"fmt"
	"slices"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// readEndpoints reads the EndpointSlice or the Endpoints object default/kubernetes, and ignores all others. The slice
// takes precedence.
func (r *reader) readEndpoints(src sourceObject, kind string) {
	name := strings.TrimPrefix(kindAndName(src.node, kind), kind+" ")
	if !strings.Contains(name, "/") {
		name = r.decoder.defaultNamespace + "/" + name
	}
	switch cluster := &r.objects.cluster; {
	case name != "default/"+apiendpoints.Name:
		r.notes.ignoredKinds[kind]++
	case kind == "EndpointSlice":
		var o discoveryv1.EndpointSlice
		if r.decoder.decodeObject(&src, kind, &o) {
			cluster.APIServer = policykube.APIServerEndpoints(&o)
		}
	case len(cluster.APIServer) == 0:
		var o apiendpoints.Endpoints
		if r.decoder.decodeObject(&src, kind, &o) {
			cluster.APIServer = policykube.APIServerEndpoints(apiendpoints.AsSlice(&o))
		}
	}
}

// addMissingAPIServer sets the API server's endpoints if the input has none. It uses the endpoints in the other version
// of the manifests, or else placeholders.
func (o *objectSet) addMissingAPIServer(other *objectSet) {
	if len(o.cluster.APIServer) == 0 {
		o.cluster.APIServer = other.cluster.APIServer
	}
	if len(o.cluster.APIServer) == 0 {
		o.cluster.APIServer = policy.PlaceholderAPIServer()
	}
}

// PlaceholderAPIServerNote describes the endpoints that Read assumes if its input lacks those of the API server.
func PlaceholderAPIServerNote() string {
	endpoints := policy.PlaceholderAPIServer()
	return fmt.Sprintf("the EndpointSlice default/kubernetes was not read, so the API server has the placeholder endpoints %s and %s "+
		"(results may differ in the cluster for an ipBlock, and for a rule that names its port instead of 443)", endpoints[0], endpoints[1])
}

// APIServerNotes returns PlaceholderAPIServerNote if a policy of c names an API server whose endpoints are
// placeholders.
func APIServerNotes(c policy.Cluster) []string {
	if !c.APIServerIsPlaceholder() || !slices.ContainsFunc(c.AllEnforced().Policies, policy.Policy.HasAPIServerPeer) {
		return nil
	}
	return []string{PlaceholderAPIServerNote()}
}
