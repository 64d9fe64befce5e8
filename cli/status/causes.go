package status

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

// causeFinder compares the observations of all nodes. An agent sees only that a peer does not respond, and its default
// remedy is to open the firewall between them. The other nodes' reports and the Node objects often show another cause.
type causeFinder struct {
	nodes map[string]cluster.NodeStatus
	// publicIPs has the IPs from which each hub receives the packets of nodes in other sites, by hub and node.
	publicIPs []map[string]netip.Addr
	hasHub    bool
	// cutOff contains the nodes for which a known cause explains the failure of all tunnels. withoutHub contains the
	// nodes for which a known cause explains the failure of the tunnels to other sites.
	cutOff, withoutHub map[string]bool
}

// replaceSymptomsWithCauses returns seen with the causes of failed tunnels added, and without their symptoms.
func replaceSymptomsWithCauses(nodes []cluster.NodeStatus, seen []observation) []observation {
	f := newCauseFinder(nodes)
	for i, o := range seen {
		if f.hasLostState(o) {
			f.cutOff[o.peer()] = true
			seen[i].Problem = problems.WithCause(o.Problem, agentapi.CauseKeyNotAccepted)
			seen[i].Effect = "Its agent uses the new key, so the other nodes refuse any new WireGuard key or endpoint of it."
			if !f.nodes[o.peer()].Report.Ready {
				seen[i].Effect += " It starts no new pods."
			}
		}
	}
	blameRefusedPodCIDRs(seen)
	seen = f.dropExplained(seen)
	for i, o := range seen {
		if p, found := f.siteMismatch(o); found {
			seen[i].Problem = p
		}
	}
	seen = f.dropExplained(seen)
	for i, o := range seen {
		if o.Code == agentapi.CodeHubUnreachable && o.Severity == agentapi.SeverityError && f.nodes[o.observer].Report != nil {
			f.withoutHub[o.observer] = true
			seen[i].Problem = f.refineHubRemedy(o)
		}
	}
	if !f.hasHub {
		f.blameMissingHub(seen)
	}
	return f.dropExplained(seen)
}

func newCauseFinder(nodes []cluster.NodeStatus) *causeFinder {
	f := &causeFinder{nodes: map[string]cluster.NodeStatus{}, cutOff: map[string]bool{}, withoutHub: map[string]bool{}}
	for _, n := range nodes {
		f.nodes[n.Node] = n
		if f.hubEndpoint(n.Node).IsValid() {
			ips := map[string]netip.Addr{}
			for name, endpoints := range overlay.ParseNATEndpoints(n.Object.Annotations[overlay.NATEndpointsAnnotation]) {
				ips[name] = endpoints[0].Addr()
			}
			f.hasHub, f.publicIPs = true, append(f.publicIPs, ips)
		}
	}
	return f
}

// peer returns the name of the node that the problem is about, or "" if it is not about a node.
func (o observation) peer() string {
	name, _ := o.NodeName()
	return name
}

// isTunnelFailure reports whether the observation is that a peer's tunnel is down, for an unknown reason.
func (o observation) isTunnelFailure() bool {
	return o.Code == agentapi.CodePeersSilent || o.Code == problems.CodeTunnelMissing
}

// isSymptom reports whether a failed tunnel between the observer and the peer would explain the observation.
func (o observation) isSymptom() bool {
	return o.isTunnelFailure() || slices.Contains([]agentapi.Code{
		problems.CodeTunnelUnconfirmed, problems.CodeGossipMemberDown, agentapi.CodeGossipPortBlocked, problems.CodeKeyRotationWaiting,
	}, o.Code)
}

// dropExplained removes the symptoms whose cause has been found.
func (f *causeFinder) dropExplained(seen []observation) []observation {
	mismatched := map[[2]string]bool{}
	for _, o := range seen {
		isRefusal := o.Code == agentapi.CodePodCIDRRefused && o.Cause == agentapi.CauseTrafficLost
		if o.Code == problems.CodeSiteMismatch || isRefusal {
			mismatched[[2]string{o.observer, o.peer()}], mismatched[[2]string{o.peer(), o.observer}] = true, true
		}
	}
	return slices.DeleteFunc(seen, func(o observation) bool {
		a, b := o.observer, o.peer()
		if f.cutOff[a] || f.cutOff[b] {
			awaitsAcceptance := o.Code == problems.CodeAgentNotReady && o.Cause == agentapi.CauseKeyNotAccepted
			return o.isSymptom() || o.Code == agentapi.CodeHubUnreachable || awaitsAcceptance
		}
		lacksRelay := (f.withoutHub[a] || f.withoutHub[b]) && !f.inSameSite(a, b)
		return o.isSymptom() && (mismatched[[2]string{a, b}] || lacksRelay)
	})
}

// inSameSite reports whether two nodes are known to have the same site label, or none.
func (f *causeFinder) inSameSite(a, b string) bool {
	return f.nodes[a].Object != nil && f.nodes[b].Object != nil && f.site(a) == f.site(b)
}

func (f *causeFinder) site(node string) string { return f.nodes[node].Object.Labels[overlay.SiteLabel] }

// hubEndpoint returns the public endpoint of a hub, or the zero value for any other node.
func (f *causeFinder) hubEndpoint(node string) (endpoint netip.AddrPort) {
	if object := f.nodes[node].Object; object != nil {
		endpoint, _ = overlay.ParseEndpoint(object.Annotations[overlay.HubAnnotation], 0)
	}
	return endpoint
}

// hasLostState reports whether the observer rejects the signing key that the peer's agent really uses. If only the Node
// was modified, the agent still uses the pinned key and its tunnels work.
func (f *causeFinder) hasLostState(o observation) bool {
	r := f.nodes[o.peer()].Report
	return o.Code == agentapi.CodeSigningKeyChanged && r != nil && o.Subject != "" && o.Subject == r.Claim.SigningKey
}

// failsAtOwnIP reports whether the observation suggests that the peer's own IP is unreachable. If a site label changes
// while a tunnel works, WireGuard keeps the relay or NAT endpoint, and only gossip fails.
func (f *causeFinder) failsAtOwnIP(o observation) bool {
	r := f.nodes[o.observer].Report
	if o.Code != agentapi.CodeGossipPortBlocked || r == nil {
		return o.Code == agentapi.CodePeersSilent
	}
	peer := slices.IndexFunc(r.Peers, func(p agentapi.Peer) bool { return p.Node == o.peer() })
	return peer < 0 || !slices.ContainsFunc(r.Members, func(m agentapi.Member) bool {
		return m.Node == o.peer() && m.Address.IsValid() && m.Address == r.Peers[peer].Endpoint.Addr()
	})
}

// siteMismatch returns a problem if two nodes of one site do not reach each other at their own IPs, and appear to be in
// different networks.
func (f *causeFinder) siteMismatch(o observation) (agentapi.Problem, bool) {
	a, b := o.observer, o.peer()
	if !f.failsAtOwnIP(o) || !f.hasHub || !f.inSameSite(a, b) || !f.nodes[a].Ready() || !f.nodes[b].Ready() {
		return agentapi.Problem{}, false
	}
	p := agentapi.Problem{Code: problems.CodeSiteMismatch, Object: o.Object}
	site := "the site " + f.site(a)
	if f.site(a) == "" {
		site = "the site of the nodes without a site label"
	}
	const relabel = "run `kubectl label --overwrite node %s " + overlay.SiteLabel + "=SITE`, with a name that only the nodes of its network have. " +
		"Otherwise, check that firewalls allow the WireGuard and gossip ports between the nodes."
	if slices.ContainsFunc(f.publicIPs, func(ips map[string]netip.Addr) bool { return ips[a].IsValid() && ips[b].IsValid() && ips[a] != ips[b] }) {
		p.Detail = "it does not respond at its own IP, and shares " + site + " with nodes that reach the hub from different public IPs"
		p.Remedy = fmt.Sprintf("If it is in another network, "+relabel, b)
		return problems.WithDefaults(p), true
	}
	// If exec reaches a hub but not another node of the hub's site, that node is probably behind NAT. The API server
	// connects to such a node at the node's own IP.
	if f.nodes[a].Published {
		a, b = b, a
	}
	if f.nodes[a].Published || !f.nodes[b].Published || !f.hubEndpoint(a).IsValid() {
		return agentapi.Problem{}, false
	}
	f.cutOff[b] = true
	p.Object, p.Detail = "node "+b, "it is in "+site+", but neither that site's hub nor the API server reaches it at its own IP"
	p.Remedy = fmt.Sprintf("If it is behind NAT or in another network, "+relabel, b)
	return problems.WithDefaults(p), true
}

// refineHubRemedy returns the HubUnreachable problem of o, with a remedy that omits what the hub's own report rules
// out.
func (f *causeFinder) refineHubRemedy(o observation) agentapi.Problem {
	endpoint := f.hubEndpoint(o.peer())
	if f.nodes[o.peer()].Ready() && endpoint.IsValid() {
		o.Remedy = fmt.Sprintf("The hub's agent is ready. Check that the reporting node's network allows outbound UDP, and that UDP ports %d and %d of %s reach the hub (annotation %s).",
			endpoint.Port(), endpoint.Port()+1, endpoint.Addr(), overlay.EndpointAnnotation)
	}
	return o.Problem
}

// blameMissingHub makes HubMissing an error if a tunnel between sites is down.
func (f *causeFinder) blameMissingHub(seen []observation) {
	betweenSites := func(o observation) bool {
		return o.isTunnelFailure() && f.nodes[o.peer()].Object != nil && !f.inSameSite(o.observer, o.peer())
	}
	if !slices.ContainsFunc(seen, betweenSites) {
		return
	}
	for i, o := range seen {
		if o.Code == agentapi.CodeHubMissing {
			seen[i].Problem = problems.WithCause(o.Problem, agentapi.CauseTrafficLost)
			f.withoutHub[o.observer] = true
		}
	}
}

// blameRefusedPodCIDRs makes the refusal of a node's pod CIDR an error if a tunnel to that node is down. The tunnel's
// probes use an IP from that CIDR.
func blameRefusedPodCIDRs(seen []observation) {
	isDown := map[[2]string]bool{}
	for _, o := range seen {
		if o.isTunnelFailure() {
			isDown[[2]string{o.observer, o.peer()}], isDown[[2]string{o.peer(), o.observer}] = true, true
		}
	}
	for i, o := range seen {
		if o.Code == agentapi.CodePodCIDRRefused && isDown[[2]string{o.observer, o.peer()}] {
			seen[i].Problem = problems.WithCause(o.Problem, agentapi.CauseTrafficLost)
		}
	}
}
