package agent

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/agent/events"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
)

// problems returns every current problem. Status, metrics and Events all derive from it.
func (a *agent) problems() []agentapi.Problem {
	all := slices.Concat(a.pods.conflist.Problems(), a.pods.lastCheckProblems(), a.pods.hostRepairer.Problems(), a.policy.hostFirewalls.problems(),
		a.pods.podProblems(), a.mesh.problems(), a.policy.currentProblems(), a.egress.problems(), a.nodeFirewall.controller.Problems(),
		a.boot.Problems(), a.apiState.problems(), a.inputs.problems(), a.configCheck.problems(), a.bypassedGateways(), a.policy.problems.Problems(),
		a.podRangeProblems())
	if self, known := a.mesh.validatedNodes.Get(a.mesh.node); known {
		all = append(all, servicesOnReservedPorts(ReservedPorts(a.cfg), self.Addresses, a.policy.flowOutputs.serviceNames.Lookup)...)
	}
	if err := a.pods.ipam.Available(); errors.Is(err, cni.ErrExhausted) {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeNoFreeAddress, Detail: err.Error()}))
	}
	a.escalatorMu.Lock()
	defer a.escalatorMu.Unlock()
	a.escalator.Apply(all, time.Now())
	return all
}

// bypassedGateways returns a problem for each local pod that can avoid its EgressGateway through a secondary interface.
func (a *agent) bypassedGateways() (all []agentapi.Problem) {
	for _, pod := range a.pods.ipam.List() {
		iface := a.pods.podRepairer.SecondaryInterface(pod.Key)
		if iface == "" {
			continue
		}
		for _, object := range a.egress.controller.ObjectsSelecting(pod.Addresses) {
			p := agentapi.Problem{
				Code: agentapi.CodeEgressGatewayBypassed, Object: "pod " + pod.Pod.Namespace + "/" + pod.Pod.Name,
				Detail: fmt.Sprintf("EgressGateway %s does not cover its secondary interface %q", object.Name, iface),
			}
			if bypassed, err := a.pods.links.RoutesThroughSecondary(pod, object.Destinations); bypassed || err != nil {
				p.Cause = agentapi.CauseFailsOpen
			}
			all = append(all, problems.WithDefaults(p))
		}
	}
	return all
}

// currentEvents returns an Event for each problem code. Problems that all agents observe are reported only by the
// leader.
func (a *agent) currentEvents() []events.Event {
	isLeader := a.mesh.isLeader()
	current := withoutJoiningNodes(a.problems(), a.started, a.mesh.validatedNodes.Get)
	all := a.eventSummary.OnNode(a.node, slices.DeleteFunc(current, func(p agentapi.Problem) bool {
		scope := problems.ScopeOf(p)
		leftToLeader := scope == problems.ClusterScope && !isLeader
		return leftToLeader || scope == problems.ObjectScope || p.Severity == agentapi.SeverityUnknown
	}))
	for _, d := range a.policy.selfCheck.State().Recent {
		if time.Since(d.Last) < problems.Of(agentapi.CodeKernelDisagrees).Retention {
			all = append(all, events.OnNode(a.node, string(agentapi.CodeKernelDisagrees), fmt.Sprintf(
				"The kernel %s %s → %s %s at %s, contrary to the policies. Run kith status for the rule and the reason.",
				d.KernelVerdict, d.Source, d.Destination, d.Protocol, d.Direction)))
		}
	}
	if isLeader {
		a.policy.problems.ForEachEvent(func(of policy.Name, uid, reason, text string) {
			all = append(all, events.OnPolicy(of.Namespace, of.Name, uid, reason, text))
		})
	}
	return all
}

// joinGracePeriod is how long a node may take to pull Kith's image and start its agent.
const joinGracePeriod = 5 * time.Minute

// withoutJoiningNodes removes the missing claims of Nodes that are new. It removes all of them if the agent is new,
// because Kith may have just been installed.
func withoutJoiningNodes(all []agentapi.Problem, agentStart time.Time, lookup func(string) (overlay.Node, bool)) []agentapi.Problem {
	return slices.DeleteFunc(all, func(p agentapi.Problem) bool {
		if p.Code != agentapi.CodeClaimMissing {
			return false
		}
		name, _ := p.NodeName()
		node, _ := lookup(name)
		return min(time.Since(node.Created), time.Since(agentStart)) < joinGracePeriod
	})
}
