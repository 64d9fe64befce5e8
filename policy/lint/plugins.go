package lint

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Plugins is a set of network plugins.
type Plugins uint8

// The plugins that lint tells apart.
const (
	Kith Plugins = 1 << iota
	// Cilium matches no pod with an ipBlock, and by default no node (cilium/cilium issues 9209 and 20550).
	Cilium
	// AmazonVPC evaluates egress before DNAT, so it sees a Service's IP and port (aws/aws-network-policy-agent issue
	// 166).
	AmazonVPC
)

// The texts that introduce the results which depend on the plugin.
const (
	unknownOnCilium = "ipBlocks for nodes or pods, which Cilium may not match, in the policies of"
	unknownOnAmazon = "egress to Services, which Amazon's plugin evaluates before DNAT, from"
)

// PluginEvidence is what the input shows about which plugin enforces the policies.
type PluginEvidence struct {
	InstalledPlugins Plugins // the input has their DaemonSet, chart or configuration
	WithPolicies     Plugins // the input has policies of their own kinds
	// HasSystemDaemonSets means that a cluster's DaemonSets were read. Policies of a plugin without one are left over.
	HasSystemDaemonSets bool
}

// mayEnforce reports whether a plugin other than Kith may enforce the policies.
func (s PluginEvidence) mayEnforce(plugin Plugins) bool {
	hasCurrentPolicies := s.WithPolicies&plugin != 0 && !s.HasSystemDaemonSets
	isUsed := s.InstalledPlugins&plugin != 0 || hasCurrentPolicies
	return isUsed && s.InstalledPlugins&Kith == 0
}

// denies corrects the result of deniesUnderKith for the cluster's plugin. It lists a side as unknown if that plugin may
// decide otherwise.
func (l *linter) denies(s connectionSide) bool {
	denied := l.deniesUnderKith(s)
	isAPIServer := s.peer.host != nil && s.peer.host.name == apiServerName
	isPodOrNode := s.peer.host == nil || isAPIServer
	if l.PluginEvidence.mayEnforce(Cilium) && !denied && isPodOrNode && l.deniesUnderKith(s.withoutBlocks()) {
		l.addUnknownFor(unknownOnCilium, s.subject)
	}
	mayDependOnDNAT := denied || isAPIServer
	if l.PluginEvidence.mayEnforce(AmazonVPC) && s.direction == policy.Egress && mayDependOnDNAT {
		isAllowed := func(before connectionSide) bool { return !l.deniesUnderKith(before) }
		if slices.ContainsFunc(l.beforeDNAT(s), isAllowed) == denied {
			l.addUnknownFor(unknownOnAmazon, s.subject)
			return false
		}
	}
	return denied
}

// seesServicePorts reports whether the cluster's plugin may apply a rule before a Service's port is translated.
func (l *linter) seesServicePorts(r rule) bool {
	return r.direction == policy.Egress && l.PluginEvidence.mayEnforce(AmazonVPC)
}

func (l *linter) addUnknownFor(text string, p pod) {
	if l.OnlyNamespace == "" || l.OnlyNamespace == p.Namespace {
		l.addUnknown(text, p.String())
	}
}

// withoutBlocks returns the side as if no ipBlock of the subject's NetworkPolicies matched.
func (s connectionSide) withoutBlocks() connectionSide {
	s.subject.policies = slices.Clone(s.subject.policies)
	for i, p := range s.subject.policies {
		if p.Tier != policy.NetworkPolicy || p.RulesFor(s.direction) == nil {
			continue
		}
		rules := slices.Clone(rulesOf(p, s.direction))
		for j, r := range rules {
			rules[j].Peers = filter(r.Peers, func(peer policy.Peer) bool { return peer.Block == nil })
		}
		s.subject.policies[i] = withRules(p, s.direction, rules)
	}
	return s
}

// beforeDNAT returns the forms that an egress side may have while its destination is still a Service.
func (l *linter) beforeDNAT(s connectionSide) (all []connectionSide) {
	add := func(peer pod, port policy.Port) {
		all = append(all, connectionSide{policy.Egress, s.subject, peer, port})
	}
	if h := s.peer.host; h != nil {
		if h.name == apiServerName {
			api, _ := l.findService("default", "kubernetes")
			add(serviceIP(api.ClusterIP), onePort(identity.TCP, policy.APIServicePort))
		} else if l.isEndpoint(h.name) {
			add(serviceIP(""), anyPort(s.port.Protocol))
		}
		return all
	}
	services := l.servicesOf(s.peer)
	if len(services) == 0 && s.peer.isSynthetic() {
		add(serviceIP(""), s.port)
	}
	wanted, _ := s.peer.resolve(s.port)
	for _, service := range filter(services, func(service service) bool { return service.ClusterIP != "None" }) {
		for _, sp := range service.Ports {
			target, _ := s.peer.resolve(sp.Target)
			if target.Protocol == wanted.Protocol && max(target.First, wanted.First) <= min(target.Last, wanted.Last) {
				add(serviceIP(service.ClusterIP), onePort(target.Protocol, sp.Number))
				add(s.peer, onePort(target.Protocol, sp.Number)) // a peer for the pods also covers their Service's IP
			}
		}
	}
	return all
}

// serviceIP returns a synthetic pod for a Service's IP on EKS. If the IP is unknown, any private block may contain it.
func serviceIP(text string) pod {
	if ip, err := netip.ParseAddr(text); err == nil {
		return externalHost(text, ip)
	}
	return pod{host: &host{mayMatch: func(peer policy.Peer) bool {
		if peer.Block == nil {
			return false
		}
		return peer.Block.CIDR.Addr().IsPrivate() || slices.ContainsFunc(amazonServiceIPs(), peer.Block.Contains)
	}}}
}

// isEndpoint reports whether a host is an endpoint of a Service without a selector.
func (l *linter) isEndpoint(name string) bool {
	ip, err := netip.ParseAddr(name)
	if err != nil {
		return false
	}
	for _, endpoints := range l.Endpoints {
		if slices.ContainsFunc(endpoints, func(e ServiceEndpoint) bool { return e.IP == ip }) {
			return true
		}
	}
	return false
}

// adaptToPlugin replaces the edits that would not work with the cluster's plugin. It reports whether the finding holds.
func (l *linter) adaptToPlugin(f *Finding) bool {
	c := f.Connection
	if c == nil {
		return true
	}
	isAPIServer := c.To.Host == apiServerName
	mayBeNode := isAPIServer || l.ClusterHosts[c.To.Host]
	switch {
	case l.PluginEvidence.mayEnforce(Cilium) && mayBeNode:
		f.Edits, f.Advice = nil, "allow the connection with toEntities in a CiliumNetworkPolicy, because Cilium by default matches no node with an ipBlock"
	case !l.PluginEvidence.mayEnforce(AmazonVPC):
	case f.Code == ServiceIPInRule:
		l.addUnknown(unknownOnAmazon, c.From.shortName())
		return false
	case isAPIServer || l.isEndpoint(c.To.Host):
		f.Edits, f.Advice = nil, "allow the Service's own IP and port with an ipBlock, because Amazon's plugin evaluates egress before DNAT"
	}
	return true
}
