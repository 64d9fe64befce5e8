package controller

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/egress"
)

// firstReportTimeout is how long a new agent withholds its report while it waits for its gateways' first responses, so
// that a restart does not change the objects' conditions.
const firstReportTimeout = 10 * time.Second

// updatePaths recomputes the path of each committed object, and the report.
func (c *Controller) updatePaths() {
	nodes := c.Nodes()
	c.mu.Lock()
	defer c.mu.Unlock()
	objects, paths, confirmed := c.committed.Objects, map[string]egress.Path{}, true
	candidates, own := c.candidates(objects, nodes), c.podCIDRs(nodes)
	for _, o := range objects {
		p := egress.PathOf(o, c.installed[o.Name], candidates, own)
		if o.Accepted() && p.Gateway == "" && len(listedNodes([]egress.EgressGateway{o}, nodes)) > 0 {
			p = egress.Path{Failure: "its routes are not installed yet", Unconfirmed: true}
		}
		paths[o.Name], confirmed = p, confirmed && !p.Unconfirmed
	}
	changed := !reflect.DeepEqual(paths, c.paths)
	if c.paths = paths; changed {
		c.connectionsChanged.Notify()
	}
	if outages := outagesOf(objects, paths, own); !slices.Equal(outages, c.outages) {
		c.outages = outages
		c.RequestReconcile()
	}
	if wait := firstReportTimeout - time.Since(c.started); c.report == nil && !confirmed && wait > 0 {
		time.AfterFunc(wait, c.kernelChanged.Notify)
		return
	}
	if report := egress.Report(objects, paths); changed || c.report == nil || *c.report != report {
		c.report = &report
		c.StatusChanged.Notify()
	}
}

// outagesOf returns the value of Rules.Outages for a node with the given pod CIDRs.
func outagesOf(objects []egress.EgressGateway, paths map[string]egress.Path, podCIDRs []netip.Prefix) (all []egress.Outage) {
	for _, o := range objects {
		for _, cidr := range podCIDRs {
			if p := paths[o.Name]; o.Accepted() && !p.Unconfirmed && o.HasDestinationsInFamilyOf(cidr.Addr()) && !o.SourceInFamilyOf(cidr.Addr(), p.Sources).IsValid() {
				all = append(all, egress.Outage{Object: o.Name, IPv4: cidr.Addr().Is4()})
			}
		}
	}
	return all
}

// Report returns this node's egress.Report, and false while it is not known yet.
func (c *Controller) Report() (string, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.report == nil {
		return "", false
	}
	return *c.report, true
}

// Addresses returns the addresses that the rules in the kernel use for SNAT, and false while they are not known yet.
func (c *Controller) Addresses() ([]netip.Addr, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.committed == nil {
		return nil, false
	}
	return c.committed.LocalIPs, true
}

// UseOf describes how traffic from a pod to a destination leaves, given the object that applies to it. For another
// node's pod, this node is the gateway.
func (c *Controller) UseOf(o egress.EgressGateway, pod, destination netip.Addr) agentapi.EgressPath {
	local := supernet.AnyContains(c.podCIDRs(c.Nodes()), pod)
	c.mu.Lock()
	defer c.mu.Unlock()
	p, known := c.paths[o.Name]
	switch {
	case !o.Accepted():
		p = egress.Path{Failure: "it is rejected: " + o.Message}
	case c.committed != nil && (!local || p.Gateway == c.Node) && supernet.AnyContains(c.committed.MisroutedOf(o), destination):
		p = egress.Path{Gateway: c.Node, Failure: fmt.Sprintf("gateway %s drops it, because a routing rule gives its source IP another route than forwarded packets take", c.Node)}
	case !local && c.committed != nil:
		p = egress.Path{Gateway: c.Node, Sources: c.committed.LocalIPs}
	case !known:
		p.Failure = "its routes are not installed yet"
	}
	use := agentapi.EgressPath{Name: o.Name, Node: p.Gateway, Source: o.SourceInFamilyOf(destination, p.Sources)}
	if !use.Source.IsValid() { // otherwise, a failure concerns only the other IP family
		use.Failure = cmp.Or(p.Failure, fmt.Sprintf("gateway %s has no address of the destination's IP family", p.Gateway))
	} else if p.Undelivered {
		use.Warning = p.Failure
	}
	return use
}

// ObjectsSelecting returns the objects that select one of a pod's IPs.
func (c *Controller) ObjectsSelecting(podIPs []netip.Addr) (objects []egress.EgressGateway) {
	state := c.state()
	for i, o := range state.Objects {
		if slices.ContainsFunc(podIPs, func(ip netip.Addr) bool { return slices.Contains(state.SelectedPods[ip], i) }) {
			objects = append(objects, o)
		}
	}
	return objects
}

// Status returns the state of each object on this node, sorted by name.
func (c *Controller) Status() []agentapi.EgressGateway {
	state := c.state()
	if len(state.Objects) == 0 {
		return nil
	}
	own := c.podCIDRs(c.Nodes())
	ips := make([][2]int, len(state.Objects)) // by IP family
	for pod, objects := range state.SelectedPods {
		for _, i := range objects {
			if supernet.AnyContains(own, pod) {
				ips[i][pod.BitLen()/128]++
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	byName := map[string]agentapi.EgressGateway{}
	for i, o := range state.Objects {
		p, known := c.paths[o.Name]
		// A gateway without an agent drops the traffic of new pods. Its path has no Failure, because older pods still
		// use it.
		agentDown := c.liveness[p.Gateway] != nil && c.liveness[p.Gateway].Health == egress.AgentDown
		byName[o.Name] = agentapi.EgressGateway{
			Name: o.Name, Accepted: o.Accepted(), Available: known && p.Failure == "" && !agentDown, Node: p.Gateway, Sources: p.Sources,
			Pods: max(ips[i][0], ips[i][1]), Switches: c.switches[o.Name],
		}
	}
	var all []agentapi.EgressGateway
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}

// Problems reports the objects whose traffic is dropped. That is an error if they select a local pod.
func (c *Controller) Problems() (all []agentapi.Problem) {
	state, hasPods := c.state(), map[string]bool{}
	if len(state.Objects) == 0 {
		return nil
	}
	nodes := c.Nodes()
	for _, g := range c.Status() {
		hasPods[g.Name] = g.Pods > 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range state.Objects {
		path := c.paths[o.Name]
		p := agentapi.Problem{Code: agentapi.CodeEgressGatewayUnavailable, Object: "EgressGateway " + o.Name, Detail: path.Failure}
		if !o.Accepted() {
			p.Code, p.Detail = agentapi.CodeEgressGatewayRejected, o.Message
		}
		switch {
		case hasPods[o.Name] && path.Unconfirmed:
			p.Cause = agentapi.CauseUnconfirmed
		case hasPods[o.Name]:
			p.Cause = agentapi.CauseTrafficLost
		case path.Unconfirmed:
			p.Detail = ""
		}
		if p.Detail != "" {
			all = append(all, problems.WithDefaults(p))
		}
		if len(path.UnknownNodes) > 0 && path.Gateway != "" {
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodeEgressGatewayNodeUnknown, Object: p.Object, Detail: "there is no Node named " + path.UnknownNodes[0],
			}))
		}
		if ignored := state.Ineffective(o); len(ignored) > 0 {
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodeEgressDestinationIgnored, Object: p.Object, Detail: fmt.Sprintf("the destination %s is in the cluster or link-local", ignored[0]),
			}))
		}
	}
	return slices.Concat(all, c.standbyProblems(state.Objects, nodes), partialFailures(state, c.podCIDRs(nodes)))
}

// standbyProblems reports the working objects that list this node, but for which it could not take over. It skips a new
// object, whose addresses the other gateways may not have advertised yet. The caller holds c.mu.
func (c *Controller) standbyProblems(objects []egress.EgressGateway, nodes []overlay.Node) (all []agentapi.Problem) {
	candidates := c.candidates(objects, nodes)
	for _, o := range objects {
		if !slices.Contains(o.Nodes, c.Node) || c.paths[o.Name].Gateway == "" || c.paths[o.Name].Failure != "" || time.Since(c.selectedAt[o.Name]) < settlingTime {
			continue
		}
		p := agentapi.Problem{
			Code: agentapi.CodeEgressGatewayUnavailable, Object: "EgressGateway " + o.Name,
			Effect: "Traffic passes, but this node cannot take over if the current gateway fails.",
		}
		if unassigned := egress.Unassigned(o, c.Node, candidates); len(unassigned) > 0 {
			p.Detail = fmt.Sprintf("standby gateway %s has none of the addresses %v on an interface, and neither has another gateway", c.Node, unassigned)
			p.Remedy = "Assign one of these addresses to the node, or correct spec.addresses."
		} else if s := c.probes[o.Name]; s != nil && s.Failed && c.paths[o.Name].Gateway != c.Node {
			p.Detail = fmt.Sprintf("standby gateway %s reaches no probe target", c.Node)
			p.Remedy = "Check the node's uplink and routes."
		} else {
			continue
		}
		all = append(all, problems.WithDefaults(p))
	}
	return all
}

// partialFailures reports the conflicts, ties and misrouted destinations of the accepted objects.
func partialFailures(state egress.State, podCIDRs []netip.Prefix) (all []agentapi.Problem) {
	add := func(code agentapi.Code, cause agentapi.Cause, o egress.EgressGateway, detail string) {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: code, Cause: cause, Object: "EgressGateway " + o.Name, Detail: detail}))
	}
	for i, o := range state.Objects {
		if len(o.Conflicts) > 0 {
			var cause agentapi.Cause
			for pod := range state.SelectedPods {
				if cause == "" && supernet.AnyContains(podCIDRs, pod) && state.ConflictAffects(i, pod) {
					cause = agentapi.CauseTrafficLost
				}
			}
			add(agentapi.CodeEgressGatewayRejected, cause, o, o.ConflictMessage)
		}
		if misrouted := state.MisroutedOf(o); len(misrouted) > 0 {
			add(agentapi.CodeEgressGatewayMisrouted, agentapi.CauseTrafficLost, o, fmt.Sprintf("the traffic to %s is dropped, because a routing rule for %s selects another route than forwarded packets take",
				conditions.Abbreviate(misrouted), o.SourceInFamilyOf(misrouted[0].Addr(), state.LocalIPs)))
		}
	}
	for _, tie := range state.Ties() {
		add(agentapi.CodeEgressGatewayOrderedByAge, "", tie[1], fmt.Sprintf("EgressGateway %s selects one of its pods for the same destination, and applies only because it is older", tie[0].Name))
	}
	return all
}
