package suggest

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// endpoint is one side of a connection as a rule would match it: a workload, the API server, a node IP, an external IP
// or a domain name.
type endpoint struct {
	*workload
	address      netip.Addr
	network      netip.Prefix // valid if a traffic history has merged several IPs; address is then the first
	node         string
	domain       policy.Domain
	apiServer    bool
	unidentified bool // a traffic history has neither a workload nor an IP for it
}

// displayName returns a human-readable name for the endpoint.
func (e endpoint) displayName() string {
	switch {
	case e.workload != nil:
		return e.workload.String()
	case e.apiServer:
		return "API server"
	case e.unidentified:
		return "unknown"
	case e.network.IsValid():
		return e.network.String()
	case e.node != "":
		return "node " + e.node
	case e.domain != "":
		return string(e.domain)
	}
	return e.address.String()
}

// prefix returns the endpoint's network, or else its single IP.
func (e endpoint) prefix() netip.Prefix {
	return cmp.Or(e.network, netip.PrefixFrom(e.address, e.address.BitLen()))
}

// trafficKey identifies connections that a policy cannot distinguish.
type trafficKey struct {
	from, to endpoint
	protocol string // protocol name, as in flow records
	port     uint16
}

// portText formats the port and protocol, such as "80/TCP".
func (k trafficKey) portText() string {
	if k.port == 0 {
		return k.protocol
	}
	return fmt.Sprintf("%d/%s", k.port, k.protocol)
}

// subject returns the endpoint whose policies apply in direction d: the source for egress, the destination for ingress.
func (k trafficKey) subject(d policy.Direction) endpoint {
	if d == policy.Egress {
		return k.from
	}
	return k.to
}

func (k trafficKey) peer(d policy.Direction) endpoint {
	return k.subject(d.Opposite())
}

// trafficGroup aggregates the recorded connections with one trafficKey.
type trafficGroup struct {
	trafficKey
	position          int                      // in Result.allTraffic
	samples           map[sampleKey]flowSample // the connections that may get a rule
	deniedSamples     map[sampleKey]flowSample // the others, which were denied when they were recorded
	frontends         []frontend.Port          // the Services' ports that lead to the server's port
	wasForwarded      bool                     // a node has masqueraded the external client
	viaService        bool
	viaWebhookService bool
	wasDenied         [2]bool // by policy.Direction; also set if Request.IncludeDenied counts those connections as allowed
	deniedByPeer      bool    // a denial at ingress comes from the client's history
	// sharesPortWithDomain is set for external IPs if the client also uses a domain on that port. The IPs then probably
	// belong to the domain, and their neighbors to other customers of its provider.
	sharesPortWithDomain  bool
	allowed, denied       [2]uint64 // number of connections, indexed by the policy.Direction in which they were recorded
	denialReason          string    // reason of the last denial
	unattributedReason    string    // why an endpoint matches no workload, node or external host; usually ""
	mayBeOutsideHost      bool      // that endpoint is in a pod range that may be too wide
	recordedDomain        string    // a name that the source resolved to the destination, even if the rule cannot use it
	domainExpired         bool      // a connection started after the DNS answer for recordedDomain had expired
	maxDuration           time.Duration
	gotReply, missedReply bool // whether at least one connection got a reply, and whether at least one got no reply
	// longLived is set for a connection that is still open. The traffic history also sets it, and the other flags: see
	// flow.Summary.
	longLived, repeated, recent, scan bool
	isRecorded                        bool   // false if other connections only imply these
	isDeclared                        bool   // the connections are made up from the ports that a StatefulSet declares
	needsPortNumber                   bool   // the rule is for a namespace, in which a port's name has a different number on each pod
	oneOffException                   string // why a single connection gets a rule; usually ""
}

type trafficByWorkload map[*workload][]*trafficGroup

// add lists t for the workloads at its ends.
func (m trafficByWorkload) add(t *trafficGroup) {
	for _, w := range slices.Compact([]*workload{t.from.workload, t.to.workload}) {
		m[w] = append(m[w], t)
	}
}

// sampleKey identifies a connection's endpoints by both pod and IP, because a pod can get a new IP and an IP can be
// reused.
type sampleKey struct {
	from, to               identity.PodKey
	fromAddress, toAddress netip.Addr
}

// count returns the number of allowed connections. A connection may be recorded at both egress and ingress, so count
// takes the larger of the two totals.
func (t *trafficGroup) count() uint64 {
	return max(t.allowed[policy.Ingress], t.allowed[policy.Egress])
}

// groupTraffic aggregates records by trafficKey, and returns the groups sorted.
func (cs *clusterSnapshot) groupTraffic(records []flow.Record) []*trafficGroup {
	var newest time.Time
	for _, r := range records {
		if r.Time.After(newest) {
			newest = r.Time
		}
	}
	all := map[trafficKey]*trafficGroup{}
	for r := range flow.Deduplicate(records) {
		from, to := podKeyOf(r.Source), podKeyOf(r.Destination)
		if from == to && from.Name != "" {
			continue // a pod can always reach itself
		}
		groupKey := trafficKey{cs.endpointOf(r.Source, policy.Egress), cs.endpointOf(r.Destination, policy.Ingress), r.Protocol, r.Destination.Port}
		groupKey.to = cs.destinationFor(groupKey.from, groupKey.to, r)
		t := all[groupKey]
		if t == nil {
			t = &trafficGroup{trafficKey: groupKey, samples: map[sampleKey]flowSample{}, deniedSamples: map[sampleKey]flowSample{}}
			t.unattributedReason = cmp.Or(cs.attributionProblem(r.Source), cs.attributionProblem(r.Destination))
			t.frontends, t.needsPortNumber = cs.frontendsOf(groupKey), cs.byNamespace
			all[groupKey] = t
		}
		wasAllowed, samples := r.Verdict == flow.Allowed, t.samples
		t.wasDenied[policy.Ingress] = t.wasDenied[policy.Ingress] || !wasAllowed && r.Direction == flow.Ingress
		t.wasDenied[policy.Egress] = t.wasDenied[policy.Egress] || !wasAllowed && r.Direction == flow.Egress
		if !wasAllowed && cs.repairsClient(groupKey.from) {
			r.Verdict, r.FinalStats = flow.Allowed, &flow.FinalStats{Answered: true}
		} else if !wasAllowed {
			samples = t.deniedSamples
		}
		t.addRecord(r, newest)
		key := sampleKey{from, to, r.Source.Address, r.Destination.Address}
		if _, known := samples[key]; known {
			continue
		}
		if samples[key] = cs.newSample(r); wasAllowed {
			samples[key] = cs.withInferredDNSAnswer(samples[key])
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *trafficGroup) int {
		return cmp.Or(strings.Compare(a.from.displayName(), b.from.displayName()), strings.Compare(a.to.displayName(), b.to.displayName()),
			strings.Compare(a.protocol, b.protocol), cmp.Compare(a.port, b.port),
			a.from.address.Compare(b.from.address), a.to.address.Compare(b.to.address)) // a node has one name for all its IPs
	})
}

func podKeyOf(p flow.Endpoint) identity.PodKey {
	if p.Owner == nil || p.Pod == "" {
		return identity.PodKey{}
	}
	return identity.PodKey{Namespace: p.Namespace, Name: p.Pod}
}

// endpointOf converts an endpoint of a flow record to the form that a rule would match. A node has several IPs, so for
// a node it chooses the IP that the policy evaluator compares with ipBlocks.
func (cs *clusterSnapshot) endpointOf(p flow.Endpoint, at policy.Direction) endpoint {
	if wl := cs.workloadByPod[podKeyOf(p)]; wl != nil {
		return endpoint{workload: wl}
	}
	n, isNode := cs.nodeByAddr[p.Address]
	switch {
	case p.Summary != nil && p.Summary.Unidentified:
		return endpoint{unidentified: true}
	case !cs.byAddress && (p.APIServer || at == policy.Ingress && slices.Contains(cs.APIServer, netip.AddrPortFrom(p.Address, p.Port))):
		return endpoint{apiServer: true}
	case p.Summary != nil && p.Summary.Name != "" && !p.Summary.CIDRs[0].IsSingleIP():
		return endpoint{address: p.Address, network: p.Summary.CIDRs[0]}
	case !isNode && p.Owner != nil && p.Pod == "":
		return endpoint{address: p.Address, node: p.Node} // the user may not read the Nodes, or the node was deleted
	case !isNode:
		return endpoint{address: p.Address}
	}
	ofFamily := func(a netip.Addr) bool { return a.Is4() == p.Address.Is4() }
	if slices.Contains(n.MeshIPs, p.Address) || at == policy.Egress && slices.ContainsFunc(n.MeshIPs, ofFamily) {
		return endpoint{address: n.NodeIPForMeshIP(p.Address, policy.Accept), node: n.Name}
	}
	return endpoint{address: p.Address, node: n.Name}
}

// attributionProblem returns why p cannot be attributed to a workload, a node or an external host, or "".
func (cs *clusterSnapshot) attributionProblem(p flow.Endpoint) string {
	key := podKeyOf(p)
	if p.Summary != nil && p.Summary.Unidentified {
		return "the peer was a pod that its node did not know"
	}
	if _, isNode := cs.nodeByAddr[p.Address]; key.Name == "" && p.Summary == nil && cs.inPodCIDR(p.Address) && !isNode {
		return fmt.Sprintf("no pod is known to have had the address %s", p.Address)
	}
	if key.Name != "" && cs.workloadByPod[key] == nil {
		return fmt.Sprintf("there is no namespace %s any more", key.Namespace)
	}
	return ""
}

// addRecord adds r to the group's counts and maximum duration. newest is the time of the latest record in the whole
// input.
func (t *trafficGroup) addRecord(r flow.Record, newest time.Time) {
	at, count := policy.Ingress, max(r.Count, 1)
	if r.Direction == flow.Egress {
		at = policy.Egress
	}
	t.isRecorded = t.isRecorded || !r.Derived
	t.scan = t.scan || r.Summary != nil && r.Summary.Scan
	if r.Verdict == flow.Denied {
		t.denied[at] += count
		t.deniedByPeer = t.deniedByPeer || r.FromNotice && r.Summary != nil
		if r.Decision != nil {
			t.denialReason = r.Reason
		}
		return
	}
	t.allowed[at] += count
	t.viaService = t.viaService || r.Service.IsValid() || r.ServiceName != ""
	t.wasForwarded = t.wasForwarded || r.ViaNode.IsValid()
	t.viaWebhookService = t.viaWebhookService || strings.Contains(r.ServiceName, "webhook")
	t.recordedDomain, t.domainExpired = cmp.Or(t.recordedDomain, r.Destination.Domain), t.domainExpired || r.Destination.DomainExpired
	duration := newest.Sub(r.Time) // if the record has no end event, assume that the connection is still open
	if r.FinalStats != nil {
		duration = r.Duration
		t.gotReply, t.missedReply = t.gotReply || r.Answered, t.missedReply || !r.Answered
	}
	t.longLived = t.longLived || r.IsLongLived()
	if r.Summary != nil {
		t.repeated, t.recent = t.repeated || r.Summary.Repeated, t.recent || r.Summary.Recent
		return
	}
	t.maxDuration = max(t.maxDuration, duration)
}

// newSample converts a record to the input of policy.Decide.
func (cs *clusterSnapshot) newSample(r flow.Record) flowSample {
	s := flowSample{Flow: policy.Flow{
		Source: r.Source.Address, Destination: r.Destination.Address, Protocol: protocolOf(r.Protocol), Port: r.Destination.Port,
		Hairpin: r.Service.IsValid(),
	}}
	for _, p := range []flow.Endpoint{r.Source, r.Destination} {
		if pod, known := cs.pods[podKeyOf(p)]; known {
			pod.Addresses = []netip.Addr{p.Address}
			s.pods = append(s.pods, pod)
		}
	}
	for _, p := range []flow.Endpoint{r.Source, r.Destination} {
		if p.APIServer {
			s.apiServer = append(s.apiServer, netip.AddrPortFrom(p.Address, p.Port))
		}
	}
	for _, name := range r.Destination.Domains() {
		if !r.Destination.DomainExpired && len(s.pods) > 0 {
			s.dnsAnswers = append(s.dnsAnswers, policy.DNSAnswer{Pod: s.pods[0].Key(), Name: policy.Domain(name), Address: s.Destination})
		}
	}
	return s
}

// protocolOf returns the protocol with the given name, or 0 for a protocol without ports.
func protocolOf(name string) identity.Protocol {
	for _, p := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		if p.String() == name {
			return p
		}
	}
	return 0
}
