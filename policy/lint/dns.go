package lint

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/software"
)

const dnsPort = 53

// checkDNS finds the policies that keep a pod which uses names from reaching DNS.
func (l *linter) checkDNS() {
	server, port := l.dnsServer()
	for _, p := range l.Cluster.Policies {
		if p.Tier != policy.NetworkPolicy || p.Egress == nil {
			continue
		}
		for _, client := range l.possiblePods(p) {
			s := connectionSide{policy.Egress, client, server, port}
			if !client.isSynthetic() {
				l.declare(declaration{by: client.workload.Object, host: "DNS"}, declaredConnection{client, []pod{server}, []policy.Port{port}})
			}
			if client.isSame(server) || !l.denies(s) || s.decision().Policy.Name != "" || l.hasOtherResolver(s) {
				continue
			}
			evidence := l.dnsUseEvidence(client)
			if evidence == "" || l.mayBeFromChart(client) {
				continue
			}
			cause := widestPolicy(s.isolating()) // the cause that the most pods share
			e := client.endpoint()
			workload := Object{e.Kind, e.Namespace, e.Name}
			if l.ignores(workload, DNSDenied) {
				cause.Subject = labels.SelectorFromSet(client.Labels) // the policy's other pods still get the finding
			}
			f := Finding{
				Code: DNSDenied, Location: l.locate(cause, "spec.egress"), Connection: connectionOf(s),
				Message: "keeps " + client.String() + " from reaching DNS over UDP, although " + evidence,
				Edits:   l.allowDNS(cause, s), isPossible: l.extendsUnknownBaseline(s),
			}
			if f.isPossible {
				l.addUnknown("whether a policy outside the input allows DNS in", client.Namespace)
			}
			l.add(f, workload)
		}
	}
	for _, p := range server.policies {
		l.checkDNSServer(p, server, port)
	}
}

// allowDNS returns the edits that let the pods of a policy reach the DNS server, at both ends.
func (l *linter) allowDNS(p policy.Policy, egress connectionSide) []Edit {
	ports := []policy.Port{egress.port, onePort(identity.TCP, egress.port.First)}
	edits := []Edit{l.addRule(p, egress, ports...)}
	server, ingress := egress.peer, egress.opposite()
	if l.denies(ingress) && ingress.decision().Policy.Name == "" && !l.mayBeFromChart(server) {
		ingress.peer = l.syntheticPod(p.Namespace, withRequired(nil, p.Subject))
		edits = append(edits, l.addRule(policy.Policy{Namespace: server.Namespace, Subject: l.shortLabels(server).AsSelector()}, ingress, ports...))
	}
	return edits
}

// checkDNSServer finds the rules of a policy that admit a client to the DNS server's port only over TCP.
func (l *linter) checkDNSServer(p policy.Policy, server pod, port policy.Port) {
	for r := range eachRule(p) {
		if p.Tier != policy.NetworkPolicy || r.direction != policy.Ingress || r.countOverTCP(server, port) == 0 || l.mayBeFromChart(server) {
			continue
		}
		var clients []pod
		for _, peer := range r.Peers {
			clients = append(clients, l.possiblePods(scopeOf(p, peer))...)
		}
		if r.AllPeers {
			clients = []pod{{}}
		}
		for _, client := range clients {
			if s := (connectionSide{policy.Ingress, server, client, port}); !client.isSame(server) && l.denies(s) && s.decision().Policy.Name == "" {
				l.add(Finding{
					Code: DNSDenied, Location: l.locate(p, r.field+".ports"), Connection: connectionOf(s), key: "ingress",
					Message: "admits the clients of " + server.String() + " only over TCP, although DNS uses UDP", Edits: []Edit{l.addPort(r, port)},
				})
				break
			}
		}
	}
}

// extendsUnknownBaseline reports whether files have several namespace-wide egress policies, but no default deny and no
// rule for DNS. A platform team then usually provides both from another repository.
func (l *linter) extendsUnknownBaseline(s connectionSide) bool {
	all := s.isolating()
	return len(all) > 1 && !slices.ContainsFunc(all, func(p policy.Policy) bool {
		return l.locate(p, "").File == "" || !p.Subject.Empty() || len(*p.Egress) == 0 || slices.ContainsFunc(*p.Egress, hasDNS)
	})
}

func hasDNS(r policy.Rule) bool {
	return slices.ContainsFunc(r.Ports, func(p policy.Port) bool { return p.First == dnsPort || p.First == openShiftDNSPort })
}

// dnsServer returns a pod of the cluster's DNS Service and its port, or else the usual ones.
func (l *linter) dnsServer() (pod, policy.Port) {
	for _, s := range slices.Concat(l.services[dnsNamespace], l.services[openShiftDNSNamespace]) {
		isClusterDNS := slices.Contains(dnsServiceNames(), s.Object.Name)
		for _, sp := range s.Ports {
			if !isClusterDNS || len(s.backends) == 0 || sp.Number != dnsPort || sp.Target.Protocol != identity.UDP {
				continue
			}
			if port, _ := s.backends[0].resolve(sp.Target); port.First == port.Last {
				return s.backends[0], port
			}
		}
	}
	return l.syntheticPod(dnsNamespace, usualDNSLabels()), onePort(identity.UDP, dnsPort)
}

// hasOtherResolver reports whether the subject may use a DNS server other than the side's peer, such as a node's cache.
func (l *linter) hasOtherResolver(s connectionSide) bool {
	if !s.subject.isSynthetic() && s.subject.workload.CustomDNS {
		return true
	}
	isDNS := func(port policy.Port) bool {
		return port == onePort(identity.UDP, dnsPort) || port == onePort(identity.UDP, openShiftDNSPort)
	}
	mayBeResolver := func(peer policy.Peer) bool {
		mayBeUnknownServer := !peer.OwnNamespace && s.peer.isSynthetic()
		return !peer.SelectsPods() || mayBeUnknownServer
	}
	isResolver := func(peer policy.Peer) bool {
		if peer.Block != nil {
			return peer.Block.CIDR.Addr().IsLinkLocalUnicast()
		}
		return mayBeResolver(peer) && requiresWord(peer, resolverWords)
	}
	return slices.ContainsFunc(s.subject.rules(policy.Egress), func(r policy.Rule) bool {
		if r.AllPorts {
			return slices.ContainsFunc(r.Peers, isResolver)
		}
		mayReachResolver := r.AllPeers || slices.ContainsFunc(r.Peers, mayBeResolver)
		return mayReachResolver && slices.ContainsFunc(r.Ports, isDNS)
	})
}

// dnsUseEvidence describes the evidence that a pod resolves names, or returns "".
func (l *linter) dnsUseEvidence(p pod) string {
	for _, a := range l.addressesOf(p) {
		if s, isService := l.serviceAt(p, a); isService && !p.mayAdvertise(s, a) {
			return "it names " + l.redacted(p, a).String()
		}
	}
	// Where DNS is granted pod by pod, a rule for the whole namespace does not show which pods are clients.
	isGrantedByPod := slices.ContainsFunc(l.policies[p.Namespace], func(other policy.Policy) bool {
		return len(requirements(other.Subject)) > 0 && slices.ContainsFunc(rulesOf(other, policy.Egress), hasDNS)
	})
	for _, owner := range p.policies {
		for _, r := range rulesOf(owner, policy.Egress) {
			switch {
			case owner.Tier != policy.NetworkPolicy:
			case r.HasDomainPeer():
				return "its egress rules name a domain"
			case isGrantedByPod && owner.Subject.Empty() && !hasDNS(r):
			case software.DialsPodIPs(p.Labels) && !hasDNS(r):
			case slices.ContainsFunc(r.Peers, requiresLabels) && !slices.ContainsFunc(r.Peers, isOpenShiftAPIServer):
				return "it is a client of other pods"
			case slices.Contains(r.Ports, onePort(identity.TCP, dnsPort)):
				return "its egress rules allow port 53 over TCP"
			}
		}
	}
	for _, a := range l.addressesOf(p) {
		if d := l.hostDestination(p, a); d.unknownReason == "" && len(d.servers) > 0 && len(d.servers[0].host.ips) == 0 {
			return "it names " + l.redacted(p, a).String()
		}
	}
	return ""
}
