package why

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// connectionPath is one path that a connection can take. If a Service translates it, the source's and destination's
// nodes may see different flows.
type connectionPath struct {
	from, to                endpoint
	egressFlow, ingressFlow policy.Flow
	service                 *serviceAccess
	sendingNode             string         // the node that sends the traffic to the destination's node
	dialedAddr              netip.AddrPort // the IP and port that the client connects to, before any DNAT
	dnatNode                string         // the node that DNATs dialedAddr to the destination, if any
	cluster                 policy.Cluster
	invalidPolicies         map[policy.Name]string // validation errors of invalid policies, by name
	policy.Verdict
	// resolvedDomain is the name that the source pod must have resolved to the destination's IP, as inferred by
	// withInferredDNSAnswer.
	resolvedDomain policy.Domain
	// sentFrom is the source IP between the source's node and the next one, if that is not an IP of the Node.
	sentFrom netip.Addr
	// assumption, if set, is a guess on which the whole path rests.
	assumption             string
	isToTerminatingBackend bool
}

// Trace is the path of a connection as far as it is known without querying the agents.
type Trace struct {
	query             Query
	path              *connectionPath // nil if the connection fails before a packet is sent
	failedHops        []Hop
	otherPathsSummary string
	isDeniedElsewhere bool              // the policies deny a path that starts on another node
	nodeConditions    map[string]string // unhealthy Node conditions, by node name
	gaps              PermissionGaps
	alternatives      []connectionPath // paths from the same source to other destination pods or external IPs
	fallbackProbe     *Request         // the real connection to attempt with --probe if path is nil
	lookup            Lookup           // set if a domain name must be resolved first
	otherOwner        *Trace           // the trace through a Service, if a hostPort has the same IP and port
	source            netip.Addr       // the source's IP; unset if the ends have no known IP family in common
	otherFamily       *Trace           // the trace in the second IP family of dual-stack ends
	entryNodes        []string         // the nodes that may receive the connection, if that is not known
	entryTraces       []Trace          // the traces through the first of entryNodes
}

// maxPaths limits the number of paths that are evaluated. The source and destination can each match many pods, and
// every pair is a path.
const maxPaths = 200

// FindPath finds the path of the connection in q. It returns an error if a target or port does not exist or is
// ambiguous.
func (snap Snapshot) FindPath(q Query) (Trace, error) {
	q.From, q.To = snap.inferKind(q.From), snap.inferKind(q.To)
	for _, t := range []Target{q.From, q.To} {
		if t.Address.IsLoopback() {
			return Trace{}, fmt.Errorf("%s is a loopback address, which Kith does not trace. For a NodePort, use node/NAME:PORT: "+
				"kube-proxy serves none on ::1, and serves them on 127.0.0.1 only in iptables mode", t.Address)
		}
	}
	trace := Trace{query: q, nodeConditions: snap.NodeConditions, gaps: snap.Gaps}
	if snap.isUnresolved(q.From) || snap.isUnresolved(q.To) {
		return snap.planLookup(trace)
	}
	from, reason, err := snap.resolveTarget(q.From)
	if err != nil {
		return trace, err
	}
	if reason != "" {
		return trace.blockedAt(HopSource, reason), nil
	}
	if isGroupAddress(q.To.Address) && slices.ContainsFunc(from, func(e endpoint) bool { return e.pod != nil && !e.pod.HostNetwork }) {
		return trace.blockedAt(HopDestination, fmt.Sprintf("Kith does not forward multicast or broadcast packets, such as those to %s", q.To.Address)), nil
	}
	return snap.planEachFamily(trace, from)
}

// planFrom completes trace with the paths from the given endpoints.
func (snap Snapshot) planFrom(trace Trace, from []endpoint) (Trace, error) {
	q := trace.query
	all, end, err := snap.findPaths(q, from)
	if err != nil {
		return trace, err
	}
	switch {
	case len(all) == 0:
		trace.fallbackProbe = snap.serviceProbe(q, from)
		if snap.isOtherPortOfLoadBalancer(q) {
			end.Verdict, end.cause = Unclear, end.Summary+", and the host that has this IP was not checked"
		}
		trace.failedHops = []Hop{end}
		return trace, nil
	case all[0].from.node == "" && all[0].dnatNode == "" && all[0].to.node == "":
		return trace, fmt.Errorf("%s and %s are both outside the cluster", all[0].from, all[0].to)
	}
	if s := all[0].service; s != nil && s.frontendType == viaHostPort {
		q.To = Target{Address: all[0].dialedAddr.Addr()}
		if others, _, _ := snap.pathsWithoutHostPorts(q, from); len(others) > 0 && others[0].service != nil {
			trace.otherOwner = new(snap.choosePath(trace, others))
		}
	}
	return snap.planEntryNodes(snap.choosePath(trace, all), all), nil
}

// OtherOwner returns another trace to try, if a hostPort and a Service have the destination's IP and port. The order of
// the node's NAT rules decides between them. [Result.IsTranslatedAsPlanned] tells which trace is right.
func (trace Trace) OtherOwner() (Trace, bool) {
	if trace.otherOwner == nil {
		return trace, false
	}
	return *trace.otherOwner, true
}

func isGroupAddress(a netip.Addr) bool {
	return a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255})
}

// findPaths returns every path from the given endpoints to the target of q. If there is none, it returns the hop at
// which the connection stops.
func (snap Snapshot) findPaths(q Query, from []endpoint) (all []connectionPath, end Hop, err error) {
	if len(q.To.ResolvedIPs) > 0 {
		return snap.resolvedPaths(q, from)
	}
	if all := snap.hostPortPaths(q, from); len(all) > 0 {
		return all, end, nil
	}
	if addresses := snap.primaryAddresses(q.To); slices.ContainsFunc(addresses, func(a netip.Addr) bool { return snap.serviceAt(a, q.Port) != nil }) {
		q.To.ResolvedIPs = addresses
		return snap.resolvedPaths(q, from)
	}
	return snap.pathsWithoutHostPorts(q, from)
}

func (snap Snapshot) pathsWithoutHostPorts(q Query, from []endpoint) (all []connectionPath, end Hop, err error) {
	a, reason, err := snap.findServiceAccess(q.To, q.Port)
	switch {
	case err != nil:
		return nil, end, err
	case a == nil:
		return snap.directPaths(q, from)
	case reason != "":
		return nil, a.blockedHop("%s", reason), nil
	}
	for i, f := range from {
		paths, hop := snap.servicePaths(*a, f)
		if all = append(all, paths...); i == 0 {
			end = hop
		}
	}
	return all, end, nil
}

func blockedHop(at HopKind, reason string) Hop {
	return Hop{Kind: at, Verdict: Blocked, Summary: reason}
}

// blockedAt returns a copy of trace whose only hop is of kind at and stops the connection for the given reason.
func (trace Trace) blockedAt(at HopKind, reason string) Trace {
	trace.failedHops = []Hop{blockedHop(at, reason)}
	return trace
}

// directPaths returns every path to a target that is not a Service.
func (snap Snapshot) directPaths(q Query, from []endpoint) (all []connectionPath, end Hop, err error) {
	to, reason, err := snap.resolveTarget(q.To)
	if err != nil || reason != "" {
		return nil, blockedHop(HopDestination, reason), err
	}
	for _, t := range to {
		port, err := q.Port.resolveFor(t)
		if err != nil {
			return nil, end, err
		}
		for _, f := range from {
			if f.address.Is4() != t.address.Is4() {
				continue
			}
			flow := policy.Flow{Source: f.address, Destination: t.address, Protocol: port.Protocol, Port: port.Number}
			all = append(all, connectionPath{from: f, to: t.asSeenFrom(f.node), egressFlow: flow, ingressFlow: flow, sendingNode: f.node, dialedAddr: netip.AddrPortFrom(t.address, port.Number)})
		}
	}
	return all, blockedHop(HopDestination, "the source and destination have no IP family in common"), nil
}

// resolveFor returns the port's number and protocol at an endpoint. If no port is specified, it uses the only one that
// the pod declares.
func (p Port) resolveFor(t endpoint) (Port, error) {
	switch {
	case p.Protocol == icmp:
		return p, nil
	case p.Number > 0:
		p.Protocol = max(p.Protocol, identity.TCP)
		return p, nil
	case t.pod == nil:
		return p, fmt.Errorf("specify a port number for %s, such as %s:443/TCP", t.address, t.address)
	case p.Name == "" && len(t.pod.Ports) == 1:
		return Port{Number: t.pod.Ports[0].Number, Protocol: t.pod.Ports[0].Protocol}, nil
	}
	number, protocol, found := findContainerPort(*t.pod, p.Name, p.Protocol)
	if !found || p.Name == "" {
		return p, fmt.Errorf("specify a port of %s: it declares %s", t.pod, formatPodPorts(*t.pod))
	}
	return Port{Number: number, Protocol: protocol}, nil
}

// choosePath evaluates the policies on each path in all, and returns trace with the first denied path selected. If no
// path is denied, it selects the first path.
func (snap Snapshot) choosePath(trace Trace, all []connectionPath) Trace {
	countText, deniedCount := fmt.Sprint(len(all)), 0
	if len(all) > maxPaths {
		all, countText = all[:maxPaths], fmt.Sprint("the first ", maxPaths)
	}
	for i := range all {
		c := &all[i]
		c.invalidPolicies = snap.InvalidPolicies
		c.evaluatePolicies(snap.withSecondaryAddresses(c), trace.query.To)
		if c.Allowed {
			continue
		}
		if deniedCount++; deniedCount == 1 {
			trace.path = c
		}
	}
	if trace.path == nil {
		trace.path = &all[0]
	}
	trace.source = trace.path.from.address
	for _, c := range all {
		trace.isDeniedElsewhere = trace.isDeniedElsewhere || !c.Allowed && c.from.node != trace.path.from.node
		entersElsewhere := c.from.node == "" && c.dialedAddr != trace.path.dialedAddr
		isOtherPath := c.to.address != trace.path.to.address || entersElsewhere
		if c.from.address == trace.path.from.address && isOtherPath && c.to.node != "" {
			trace.alternatives = append(trace.alternatives, c)
		}
	}
	if len(all) > 1 {
		trace.otherPathsSummary = fmt.Sprintf("one of %s paths, of which the policies deny %d", countText, deniedCount)
	}
	return trace
}

// IsDenied reports whether the policies deny the planned path.
func (trace Trace) IsDenied() bool { return trace.path != nil && !trace.path.Allowed }

// Alternatives returns the traces from the same source to the destination's other pods and external IPs.
func (trace Trace) Alternatives() []Trace {
	all := make([]Trace, len(trace.alternatives))
	for i := range all {
		all[i] = trace
		all[i].path = &trace.alternatives[i]
	}
	return all
}

// evaluatePolicies sets the path's egress and ingress decisions. It assumes that the source has resolved the
// destination's domain name, as it must before it connects.
func (c *connectionPath) evaluatePolicies(cluster policy.Cluster, to Target) {
	for _, f := range []*policy.Flow{&c.egressFlow, &c.ingressFlow} {
		if f.Protocol == icmp && f.Destination.Is6() {
			f.Protocol = icmpv6
		}
	}
	for _, name := range c.destinationDomains(to) {
		cluster = c.withDNSAnswer(cluster, policy.NormalizeDomain(name))
	}
	c.cluster = cluster
	c.Verdict = policy.Decide(cluster, c.egressFlow)
	if c.ingressFlow != c.egressFlow {
		c.Ingress = policy.Decide(cluster, c.ingressFlow).Ingress
		c.Allowed = c.Egress.Allowed && c.Ingress.Allowed
	}
}

// Request asks the agent of a node to trace a flow.
type Request struct {
	Node string
	Flow agentapi.Flow
}

// Response is an agent's response to a Request.
type Response struct {
	// Error is the reason why the agent did not respond.
	Error     string
	Report    *agentapi.Report
	NodeTrace *agentapi.NodeTrace
	// Flows holds the node's latest flow records for the connection.
	Flows []flow.Record
	// Gateway is the response to [Trace.GatewayRequest], if there was such a request.
	Gateway *Response
}

// Requests returns the requests for the agents: one for each node on the path, in order.
func (trace Trace) Requests() []Request {
	c := trace.path
	if c == nil {
		return nil
	}
	var all []Request
	addRequest := func(node string, f policy.Flow) {
		request := Request{node, toAgentFlow(f)}
		if node == c.dnatNode {
			request.Flow.Via = c.dialedAddr
		} else {
			request.Flow.ViaSourceNodePort = c.isToOwnNodePort()
		}
		all = append(all, request)
	}
	if c.from.node != "" {
		addRequest(c.from.node, c.egressFlow)
	}
	if c.isRelayed() {
		f := c.ingressFlow
		f.Source = cmp.Or(c.sentFrom, c.from.address)
		addRequest(c.dnatNode, f)
	}
	if c.to.node != "" && (c.to.node != c.from.node || c.ingressFlow != c.egressFlow) {
		addRequest(c.to.node, c.ingressFlow)
	}
	return all
}

// isRelayed reports whether the connection goes through a NodePort on a third node, which hosts neither the source nor
// the destination.
func (c *connectionPath) isRelayed() bool {
	return c.dnatNode != "" && c.dnatNode != c.from.node && c.dnatNode != c.to.node
}

// isToOwnNodePort reports whether a node or a hostNetwork pod connects to a NodePort of the same node.
func (c *connectionPath) isToOwnNodePort() bool {
	fromNode := c.from.pod == nil || c.from.pod.HostNetwork
	return fromNode && c.service != nil && c.service.frontendType == viaNodePort && c.from.node == c.dnatNode
}

func toAgentFlow(f policy.Flow) agentapi.Flow {
	return agentapi.Flow{Source: f.Source, Destination: f.Destination, Protocol: uint8(f.Protocol), Port: f.Port, Untracked: f.Untracked}
}

// Flow converts q to a request for an agent. It returns false unless q specifies two IPs and a port number or ICMP.
func (q Query) Flow() (f agentapi.Flow, ok bool) {
	port, err := q.Port.resolveFor(endpoint{address: q.To.Address})
	ok = q.From.Address.IsValid() && q.To.Address.IsValid() && err == nil
	if port.Protocol == icmp && q.To.Address.Is6() {
		port.Protocol = icmpv6
	}
	return agentapi.Flow{Source: q.From.Address, Destination: q.To.Address, Protocol: uint8(port.Protocol), Port: port.Number}, ok
}
