package lint

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// destination is where an address leads. A client needs one of the servers on one of the ports.
type destination struct {
	servers []pod // empty if they are unknown, or if the client does not dial the address
	ports   []policy.Port
	// unknownReason, if set, is the list of Report.SkippedChecks that gets the address instead of a finding.
	unknownReason string
}

func (l *linter) destinationOf(client pod, a Address) destination {
	s, found := l.serviceAt(client, a)
	switch {
	case found && client.mayAdvertise(s, a), a.usage == notDialed && s.Object.Name == "":
		return destination{}
	case found:
		d := l.serviceDestination(s, a)
		if a.usage == notDialed {
			d.unknownReason = unknownIfDialed
		}
		return d
	case a.Host == "":
		return destination{unknownReason: unknownDestination}
	case a.Host == apiServerName || strings.HasPrefix(a.Host, apiServerName+".svc"):
		server, ports := l.apiServer()
		return destination{[]pod{server}, ports, unknownIfDialed}
	}
	return l.hostDestination(client, a)
}

func (l *linter) serviceDestination(s service, a Address) (d destination) {
	d.servers = slices.Clip(s.backends)
	for _, sp := range s.Ports {
		switch {
		case a.Port != 0 && a.Port != sp.Number, !a.mayUse(sp.Target.Protocol):
		case len(s.Selector) == 0 && len(l.Endpoints[s.Object]) > 0:
			for _, e := range filter(l.Endpoints[s.Object], func(e ServiceEndpoint) bool { return e.PortName == sp.Name }) {
				d.servers, d.ports = append(d.servers, externalHost(e.IP.String(), e.IP)), append(d.ports, e.Port)
			}
		case a.Port != 0 && s.ClusterIP == "None": // the ports of a headless Service are not translated
			d.ports = append(d.ports, onePort(sp.Target.Protocol, a.Port))
		default:
			d.ports = append(d.ports, sp.Target)
		}
	}
	// The Service lacks the port, has the type ExternalName, or has endpoints outside the input.
	if len(d.ports) == 0 || len(d.servers) == 0 {
		d.ports, d.unknownReason = a.ports(), unknownDestination
	}
	return d
}

// mayAdvertise reports whether an address of a Service may be the workload's own, which it advertises and does not
// dial.
func (p pod) mayAdvertise(s service, a Address) bool {
	namesSecondReplica := !p.isSynthetic() && p.workload.Replicated && strings.HasPrefix(a.Host, p.workload.Object.Name+"-1.")
	return !namesSecondReplica && slices.ContainsFunc(s.backends, p.isSame)
}

// serviceAt returns the Service that a client resolves an address to. If the address names a pod of a StatefulSet, that
// StatefulSet is the only backend.
func (l *linter) serviceAt(client pod, a Address) (service, bool) {
	s, found := l.resolveService(client, a)
	podName, _, _ := strings.Cut(a.Host, ".")
	owner := Object{"StatefulSet", s.Object.Namespace, strings.TrimSuffix(strings.TrimRight(podName, "0123456789"), "-")}
	if s.ClusterIP == "None" && podName != s.Object.Name {
		if named := filter(s.backends, func(p pod) bool { return !p.isSynthetic() && p.workload.Object == owner }); named != nil {
			s.backends = named
		}
	}
	return s, found
}

func (l *linter) resolveService(client pod, a Address) (service, bool) {
	if a.Host == "" {
		return service{}, false
	}
	name, _, isQualified := strings.Cut(a.Host+".", ".svc.")
	parts := strings.Split(strings.TrimSuffix(name, "."), ".")
	last := len(parts) - 1
	if s, ok := l.findService(client.Namespace, parts[last]); ok && !isQualified && s.resolvesWith(last) {
		return s, true
	}
	if last == 0 && a.hasHostAndPort && a.usage == dialed && mayBeServiceName(a.Host) {
		// The Service is not in the input, and may also be an alias of an outside host.
		return l.unknownService(client, Object{"Service", client.Namespace, a.Host}, a, externalHost(a.Host)), true
	}
	if last == 0 || last > 2 || strings.TrimSuffix(name, ".") == apiServerName {
		return service{}, false
	}
	namespace := parts[last]
	if last == 1 && l.hasNamespace(namespace) && !mayBeTopLevelDomain(namespace) {
		isQualified = true
	}
	if s, ok := l.findService(namespace, parts[last-1]); ok || !isQualified || l.hasAllPods(namespace) {
		return s, ok && s.resolvesWith(last-1)
	}
	return l.unknownService(client, Object{"Service", namespace, parts[last-1]}, a), namespace != ""
}

// resolvesWith reports whether a host may have that many labels before the Service's name. One leading label names a
// pod of a headless Service.
func (s service) resolvesWith(leadingLabels int) bool {
	namesPod := leadingLabels == 1 && s.ClusterIP == "None"
	return leadingLabels == 0 || namesPod
}

func (l *linter) hasNamespace(name string) bool { return slices.Contains(l.namespaceNames, name) }

// mayBeTopLevelDomain reports whether a label is as short as the common top-level domains.
func mayBeTopLevelDomain(label string) bool { return len(label) <= len("info") }

func mayBeCountryDomain(label string) bool { return len(label) == len("de") }

func mayBeServiceName(host string) bool {
	isNumber := strings.Trim(host, "0123456789") == ""
	return len(host) > 1 && !isNumber && host != "localhost" && host != "kubernetes"
}

// possibleTargets returns the pod ports to which an address of an unknown Service may lead: its own port, and each port
// that a rule may have for that Service's pods.
func (l *linter) possibleTargets(client pod, namespace string, a Address) (all []ServicePort) {
	targets := a.ports()
	for _, p := range slices.Concat(client.policies, l.policies[namespace]) {
		for r := range eachRule(p) {
			if p.Namespace != namespace && a.Port >= 1024 && !slices.ContainsFunc(r.Peers, policy.Peer.SelectsPods) {
				continue
			}
			// Many policies allow DNS to every destination, which says nothing about this Service.
			mayBeResolver := a.Port == 0 && r.targetsNamespace(namespace, client)
			targets = append(targets, filter(r.Ports, func(target policy.Port) bool { return target.First != dnsPort || mayBeResolver })...)
		}
	}
	for _, target := range targets {
		all = append(all, ServicePort{Number: a.Port, Target: target})
	}
	return all
}

// targetsNamespace reports whether a rule is meant for a client's servers in one namespace.
func (r rule) targetsNamespace(namespace string, client pod) bool {
	if r.direction == policy.Ingress {
		return r.policy.Namespace == namespace
	}
	return slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool {
		staysInNamespace := peer.OwnNamespace && cmp.Or(r.policy.Namespace, client.Namespace) == namespace
		return staysInNamespace || withRequired(nil, peer.Namespaces)[identity.NameLabel] == namespace
	})
}

// internetName matches the names under common top-level domains. Any other name may be SERVICE.NAMESPACE.
var internetName = regexp.MustCompile(`\.(com|net|org|[a-z]{2})$`)

// hostDestination returns the destination of an address that is no Service.
func (l *linter) hostDestination(client pod, a Address) destination {
	d := destination{servers: []pod{externalHost(a.Host)}, ports: a.ports()}
	_, domain, _ := strings.Cut(a.Host, ".")
	ip, err := netip.ParseAddr(a.Host)
	switch {
	case err == nil && !ip.IsGlobalUnicast(), !mayBeServiceName(a.Host):
		return destination{}
	case err == nil:
		d.servers = []pod{externalHost(a.Host, ip)}
	case !internetName.MatchString(a.Host):
		if !a.isOneLine && !strings.Contains(a.Host+".", ".svc.") {
			return destination{} // many words of a file resemble a host
		}
		return destination{unknownReason: unknownDestination}
	case mayBeCountryDomain(domain): // it may also be a namespace
		d.servers = append(d.servers, l.syntheticPod(domain, nil))
	}
	isName := err != nil
	switch {
	case !a.hasHostAndPort || a.usage != dialed:
		d.unknownReason = unknownIfDialed
	case isName && l.isAdvertisedAddress(client, a):
		d.unknownReason = unknownIfDialed
	case l.ClusterHosts[a.Host] || l.ClusterHosts["*."+domain] || l.usesProxy(client):
		d.unknownReason = unknownDestination
	case isName && client.mayResolveIntoCluster(a):
		d.unknownReason = unknownDestination
	}
	return d
}

// isAdvertisedAddress reports whether a workload probably gives an outside address to browsers or to its own clients.
func (l *linter) isAdvertisedAddress(client pod, a Address) bool {
	if a.Port == 80 || a.Port == 443 {
		return linkSetting.MatchString(settingWords(a.Setting))
	}
	return l.listensOn(client, onePort(identity.TCP, a.Port)) || l.listensOn(client, onePort(identity.UDP, a.Port))
}

// usesProxy reports whether a workload has a variable such as HTTPS_PROXY.
func (l *linter) usesProxy(p pod) bool {
	uses, known := l.hasProxy[p.workload]
	if !known {
		uses = slices.ContainsFunc(l.addressesOf(p), func(a Address) bool { return strings.HasSuffix(strings.ToLower(a.Setting), "_proxy") })
		l.hasProxy[p.workload] = uses
	}
	return uses
}

// mayResolveIntoCluster reports whether an outside name may lead back into the cluster, or is an example that will be
// replaced.
func (p pod) mayResolveIntoCluster(a Address) bool {
	return strings.Contains(a.Host, "example.") || p.mayReachIngressController()
}

// mayReachIngressController reports whether an outside name may be that of an Ingress which the input lacks.
func (p pod) mayReachIngressController() bool {
	isController := func(peer policy.Peer) bool { return requiresWord(peer, controllerWords) }
	return slices.ContainsFunc(p.rules(policy.Egress), func(r policy.Rule) bool { return slices.ContainsFunc(r.Peers, isController) })
}
