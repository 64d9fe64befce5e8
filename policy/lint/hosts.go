package lint

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

const apiServerName = "kubernetes.default"

// host is a destination outside the pod network.
type host struct {
	name string
	ips  []netip.Addr // empty if they are unknown
	// mayMatch reports whether the host might match a peer of a rule.
	mayMatch func(policy.Peer) bool
}

// widen returns egress policies in which each rule matches all peers if it may accept the host, and otherwise none.
func (h *host) widen(policies []policy.Policy) (all []policy.Policy) {
	for _, p := range policies {
		if p.Egress == nil {
			continue
		}
		rules := slices.Clone(*p.Egress)
		for i, r := range rules {
			mayAcceptHost := r.Action != policy.Deny && slices.ContainsFunc(r.Peers, h.mayMatch)
			isForAPIPort := h.name == apiServerName && r.MatchesAPIServerPort(policy.APIServicePort)
			rules[i].AllPeers, rules[i].Peers = r.AllPeers || mayAcceptHost, nil
			rules[i].AllPorts = r.AllPorts || isForAPIPort
		}
		all = append(all, withRules(p, policy.Egress, rules))
	}
	return all
}

// externalHost returns a synthetic pod for a host with the given IPs, or with any IP if there are none.
func externalHost(name string, ips ...netip.Addr) pod {
	return pod{host: &host{name, ips, func(peer policy.Peer) bool {
		if peer.Block != nil && len(ips) > 0 {
			return slices.ContainsFunc(ips, peer.Block.Contains)
		}
		return !peer.SelectsPods()
	}}}
}

// apiServer returns a synthetic pod for the API server, and the ports that it may have. Without the EndpointSlice
// default/kubernetes, any ipBlock that is not for Service IPs may match the synthetic pod.
func (l *linter) apiServer() (server pod, ports []policy.Port) {
	if !l.Cluster.APIServerIsPlaceholder() {
		var ips []netip.Addr
		for _, endpoint := range l.Cluster.APIServer {
			ips, ports = append(ips, endpoint.Addr()), append(ports, onePort(identity.TCP, endpoint.Port()))
		}
		return externalHost(apiServerName, ips...), ports
	}
	for _, n := range apiServerPorts() {
		ports = append(ports, onePort(identity.TCP, n))
	}
	if slices.ContainsFunc(l.Cluster.Policies, usesUsualAPIPort) {
		ports = ports[:1]
	}
	return pod{host: &host{name: apiServerName, mayMatch: func(peer policy.Peer) bool {
		mayHaveEndpoint := peer.Block != nil && !l.isAPIServiceBlock(peer.Block.CIDR)
		return peer.APIServer || isOpenShiftAPIServer(peer) || peer.Nodes != nil || mayHaveEndpoint
	}}}, ports
}

func isOpenShiftAPIServer(peer policy.Peer) bool {
	return requiresWord(peer, openShiftAPIServerWords)
}

// usesUsualAPIPort reports whether a policy relies on usualAPIPort. A policy for any cluster also allows port 443.
func usesUsualAPIPort(p policy.Policy) bool {
	has := func(n uint16) bool {
		return slices.ContainsFunc(rulesOf(p, policy.Egress), func(r policy.Rule) bool {
			return slices.Contains(r.Ports, onePort(identity.TCP, n)) && !slices.ContainsFunc(r.Peers, policy.Peer.SelectsPods)
		})
	}
	for _, peer := range p.AllPeers() {
		if peer.Block != nil && isForFirstIP(peer.Block.CIDR, k3sServiceRange()) {
			return true
		}
	}
	return has(usualAPIPort) && !has(policy.APIServicePort)
}

func (p pod) isUnknownAPIServer() bool {
	return p.host != nil && p.host.name == apiServerName && len(p.host.ips) == 0
}

// isAPIServiceBlock reports whether a block has the IP of the Service default/kubernetes, and only Service IPs. Without
// that Service in the input, it assumes the default range of kubeadm, k3s or MicroK8s.
func (l *linter) isAPIServiceBlock(block netip.Prefix) bool {
	s, known := l.findService("default", "kubernetes")
	for _, usual := range usualServiceRanges() {
		mayBeInUse := !known || s.ClusterIP == usual.Addr().Next().String()
		if mayBeInUse && isForFirstIP(block, usual) {
			return true
		}
	}
	return block.IsSingleIP() && block.Addr().String() == s.ClusterIP
}

// isForFirstIP reports whether a block lies within a Service range and has its first IP, which is the API server's.
func isForFirstIP(block, serviceRange netip.Prefix) bool {
	return block.Bits() >= serviceRange.Bits() && block.Contains(serviceRange.Addr().Next())
}

// sharesNodeWithAPIServer reports whether a pod runs on an API server's node, which may always reach it.
func (l *linter) sharesNodeWithAPIServer(p pod) bool {
	return !p.isSynthetic() && slices.ContainsFunc(l.Cluster.APIServer, func(e netip.AddrPort) bool { return e.Addr().String() == p.workload.NodeIP })
}

// checkAPIServer finds the ServiceAccounts that have a role, although none of their pods may reach the API server.
func (l *linter) checkAPIServer() {
	server, ports := l.apiServer()
	mayReach := func(p pod) bool { return l.deniedSides(p, []pod{server}, ports) == nil }
	for _, namespace := range l.namespaceNames {
		for _, client := range l.pods[namespace] {
			account := Object{"ServiceAccount", namespace, client.workload.ServiceAccount}
			lacksToken := l.TokenlessAccounts[account] && !client.workload.MountsToken
			if !l.hasActiveRole(account) || client.workload.Finished || lacksToken {
				continue
			}
			l.declare(declaration{by: client.workload.Object, host: apiServerName}, declaredConnection{client, []pod{server}, ports})
			users := filter(l.pods[namespace], func(p pod) bool { return p.workload.ServiceAccount == account.Name })
			if !slices.ContainsFunc(users, mayReach) {
				message := "has a role on the API server through ServiceAccount " + account.Name
				l.addDenial(Finding{Code: APIServerDenied, Location: client.workload.Location, Message: message}, l.deniedSides(client, []pod{server}, ports))
			}
		}
	}
}

// checkServiceIPs finds the egress ipBlocks that have a Service's IP, if nothing else allows the Service's endpoints.
func (l *linter) checkServiceIPs(p policy.Policy) {
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			if p.Tier != policy.NetworkPolicy || r.direction != policy.Egress || peer.Block == nil {
				continue
			}
			name, servers, ports := l.serviceInBlock(peer.Block.CIDR, r.Rule)
			var denied []connectionSide
			for _, client := range l.possiblePods(p) {
				if denied = l.deniedSides(client, servers, ports); denied == nil || denied[0].direction != policy.Egress {
					denied = nil
					break
				}
			}
			if denied != nil {
				s := denied[0]
				l.add(Finding{
					Code: ServiceIPInRule, Location: l.locate(p, r.peerField(i)), key: name, Connection: connectionOf(s),
					Message: fmt.Sprintf("allows %s for Service %s, but policies see the endpoint's IP instead of the Service's", peer.Block.CIDR, name),
					Edits:   []Edit{l.addRule(p, s, s.port)}, Advice: s.peer.advice(),
				})
			}
		}
	}
}

// serviceInBlock returns the Service that a block of a rule is meant for, with its endpoints and their ports.
func (l *linter) serviceInBlock(block netip.Prefix, r policy.Rule) (name string, servers []pod, ports []policy.Port) {
	isForWholeIP := r.AllPorts && block.IsSingleIP()
	hasPort := func(port policy.Port) bool { return isForWholeIP || slices.Contains(r.Ports, port) }
	mayBeForAPIServer := block.IsSingleIP() || hasPort(onePort(identity.TCP, policy.APIServicePort))
	if mayBeForAPIServer && l.isAPIServiceBlock(block) {
		server, ports := l.apiServer()
		return "default/kubernetes", []pod{server}, ports
	}
	ip := block.Addr().String()
	i := slices.IndexFunc(l.Services, func(s Service) bool { return s.ClusterIP == ip })
	if i < 0 || !block.IsSingleIP() {
		return "", nil, nil
	}
	s := l.newService(l.Services[i])
	for _, sp := range s.Ports {
		// A node's DNS cache can listen on the IP of the DNS Service.
		if sp.Number != dnsPort && hasPort(onePort(sp.Target.Protocol, sp.Number)) {
			ports = append(ports, sp.Target)
		}
	}
	return s.Object.Namespace + "/" + s.Object.Name, s.backends, ports
}
