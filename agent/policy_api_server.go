package agent

import (
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/disk"
	policykube "github.com/kithnet/kith/policy/kube"
)

// prepareAPIServerWatch prepares the watch of the API server's endpoints. The watch starts with the endpoints that the
// previous agent stored.
func (pc *policyComponent) prepareAPIServerWatch(api apiClients) {
	stateDir := disk.Dir(pc.cfg.StateDir)
	stored, err := stateDir.LoadAPIServer()
	if err != nil {
		pc.log.Warn("ignoring the stored endpoints of the API server", "error", err)
	}
	var saving sync.Mutex // serializes saves, so that older endpoints cannot overwrite newer ones
	pc.apiServerWatch = policykube.NewAPIServerWatch(api.typed.DiscoveryV1().EndpointSlices(metav1.NamespaceDefault), stored, func() {
		// If the Nodes are not listed yet, awaitInitialSync propagates the endpoints later.
		if pc.nodeWatch.HasSynced() {
			pc.propagateNodes()
			pc.nodeWatch.Touch() // recompute the routes to egress gateways, which exclude the endpoints
		}
		saving.Lock()
		defer saving.Unlock()
		pc.log.Info("the API server's endpoints have changed", "endpoints", pc.apiServerWatch.Endpoints())
		// The next agent's node firewall admits the stored endpoints, so they must not include a load balancer.
		if err := stateDir.SaveAPIServer(pc.apiServerWatch.DirectEndpoints()); err != nil {
			pc.log.Warn("failed to store the API server's endpoints", "error", err)
		}
	})
	pc.apiServerWatch.Fallback = api.typed.CoreV1().Endpoints(metav1.NamespaceDefault)
}

// apiServerProblems reports that the API server's endpoints cannot be followed.
func (pc *policyComponent) apiServerProblems() []agentapi.Problem {
	err := pc.apiServerWatch.Failure()
	if err == nil {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeAPIServerEndpointsUnknown, Detail: err.Error()})}
}
