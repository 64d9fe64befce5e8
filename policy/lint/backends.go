package lint

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// checkBackends finds the backends that no possible client may reach.
func (l *linter) checkBackends() {
	for _, b := range l.Backends {
		if isOnlyPortName := b.DenialCode == ScrapeDenied && b.Service != ""; isOnlyPortName && l.hasMonitors {
			continue // the monitors show which ports are scraped
		}
		found := false
		for _, inNamespace := range l.inEachNamespace(b) {
			found = l.checkTargets(inNamespace) || found
		}
		if !found {
			l.addUnknownBackend("routes, monitors and webhooks whose target or port is not in the input:", b)
		}
	}
	for _, b := range l.SkippedBackends {
		l.addUnknownBackend("routes and monitors whose clients or targets lint cannot tell:", b)
	}
}

// inEachNamespace returns a copy of a backend for each namespace in which it may have targets.
func (l *linter) inEachNamespace(b BackendRef) (all []BackendRef) {
	if b.Namespace != "" {
		return []BackendRef{b}
	}
	for _, b.Namespace = range l.namespaceNames {
		all = append(all, b)
	}
	return all
}

// checkTargets checks the pods or Services of a backend, and reports whether any of them has the backend's port.
func (l *linter) checkTargets(b BackendRef) (found bool) {
	hasPort := func(p pod) bool {
		port, exists := p.resolve(b.Port)
		isUndeclared := b.IsContainerPort && !p.isSynthetic() && !slices.Contains(p.workload.Ports, port)
		return exists && !isUndeclared
	}
	if b.Pods != nil {
		for _, server := range filter(l.selectedPods(policy.Policy{Namespace: b.Namespace, Subject: b.Pods}), hasPort) {
			l.checkBackend(b, server.workload.Object, []pod{server}, []policy.Port{b.Port})
			found = true
		}
	}
	for _, s := range l.services[b.Namespace] {
		isSelected := b.Services != nil && b.Services.Matches(s.Labels)
		if s.Object.Name != b.Service && !isSelected {
			continue
		}
		if b.Port.Name == "" && b.Port.First == 0 && len(s.Ports) == 1 {
			b.Port.First = s.Ports[0].Number
		}
		var ports []policy.Port
		if !b.IsContainerPort {
			ports = filter(s.targetsOf(b.Port), func(port policy.Port) bool { return port.Protocol == b.Port.Protocol })
		} else if s.backends = filter(s.backends, hasPort); len(s.backends) > 0 {
			ports = []policy.Port{b.Port}
		}
		l.checkBackend(b, s.Object, s.backends, ports)
		found = found || len(ports) > 0
	}
	return found
}

// targetsOf returns the pod ports behind a Service's port with the given name or number.
func (s Service) targetsOf(port policy.Port) (all []policy.Port) {
	for _, sp := range s.Ports {
		if sp.hasNameOf(port) || port.First == sp.Number {
			all = append(all, sp.Target)
		}
	}
	return all
}

func (sp ServicePort) hasNameOf(port policy.Port) bool {
	return port.Name != "" && port.Name == sp.Name
}

// addUnknownBackend lists a backend that was not checked, if a policy may deny its ingress or its client's egress.
func (l *linter) addUnknownBackend(text string, b BackendRef) {
	if l.OnlyNamespace != "" && b.Namespace != l.OnlyNamespace && b.Object.Namespace != l.OnlyNamespace {
		return
	}
	policies := slices.Concat(l.policies[b.Namespace], l.policies[""])
	if b.Namespace == "" {
		policies = l.Cluster.Policies
	} else if s, ok := l.findService(b.Namespace, b.Service); ok && !slices.ContainsFunc(s.backends, pod.isSynthetic) {
		policies = nil
		for _, server := range s.backends {
			policies = append(policies, server.policies...)
		}
	}
	restrictsIngress := slices.ContainsFunc(policies, func(p policy.Policy) bool { return p.Ingress != nil })
	isRestricted := func(client pod) bool {
		return len(connectionSide{direction: policy.Egress, subject: client}.isolating()) > 0
	}
	if restrictsIngress || slices.ContainsFunc(l.knownClients(b), isRestricted) {
		l.addUnknown(text, b.Object.String())
	}
}

func (l *linter) checkBackend(b BackendRef, target Object, servers []pod, ports []policy.Port) {
	for _, client := range append(l.knownClients(b), pod{cannotMatch: b.isForOtherClients}) {
		l.declare(declaration{by: b.Object, target: target}, declaredConnection{client, servers, ports})
	}
	denied, isPossible := l.deniedAtKnownClients(b, servers, ports), false
	if denied == nil {
		denied, isPossible = l.deniedAcrossNamespaces(b, servers, ports)
	}
	if denied == nil {
		denied, isPossible = l.withController(b, l.deniedToAnyClient(b, servers, ports), servers, ports)
	}
	if denied == nil {
		denied, isPossible = l.deniedToKonnectivity(b, servers, ports), true
	}
	if denied == nil {
		return
	}
	verb := map[Code]string{RouteDenied: "leads to", WebhookDenied: "calls", ScrapeDenied: "declares metrics on"}[b.DenialCode]
	if b.IsLoadBalancer {
		verb = "has type LoadBalancer and"
	}
	port := cmp.Or(b.Port.Name, strconv.Itoa(int(b.Port.First)))
	message := verb + " port " + port
	if target != b.Object {
		message += " of " + target.String()
	}
	l.addDenial(Finding{Code: b.DenialCode, Location: b.Location, Message: message, key: backendKey{target, port}, isPossible: isPossible}, denied, target)
}

// deniedToAnyClient returns the servers' side of a connection if they admit no possible client of the backend.
// Any ipBlock counts as a client, and so does any other namespace that isForOtherClients does not exclude.
func (l *linter) deniedToAnyClient(b BackendRef, servers []pod, ports []policy.Port) []connectionSide {
	if b.DenialCode == WebhookDenied && slices.ContainsFunc(servers, l.sharesNodeWithAPIServer) {
		return nil
	}
	denied := l.deniedSides(pod{cannotMatch: b.isForOtherClients}, servers, ports)
	if denied == nil {
		return nil
	}
	neighbors, scraper := l.sameNamespaceClients(b), l.knownScraper(denied[0].subject)
	if b.DenialCode == ScrapeDenied && !l.hasScraper && scraper.Namespace == "" {
		// A future scraper may run in this namespace, but will not have the labels of another client.
		neighbors = append(neighbors, l.newPod(identity.Pod{Namespace: b.Namespace}, &Workload{}))
	}
	for _, neighbor := range neighbors {
		if !b.IsLoadBalancer && !slices.ContainsFunc(servers, neighbor.isSame) && l.deniedSides(neighbor, servers, ports) == nil {
			return nil
		}
	}
	denied[0].peer.sourceRanges, denied[0].peer.callsWebhook = l.visibleSourceRanges(b), b.DenialCode == WebhookDenied
	if b.DenialCode == ScrapeDenied && scraper.Namespace != "" {
		denied[0].peer = scraper
	}
	return denied
}

// isForOtherClients reports whether the pods of a scope have another job than that of a backend's client.
func (b BackendRef) isForOtherClients(scope policy.Policy) bool {
	_, exactPods := exactLabels(scope.Subject)
	if _, exactNamespaces := exactLabels(scope.Namespaces); !exactPods || !exactNamespaces {
		return false
	}
	text := scope.Namespaces.String() + " " + scope.Subject.String()
	if b.DenialCode == ScrapeDenied {
		return strings.HasSuffix(b.Object.Kind, "Monitor") && controllerWords.occursIn(text) && !scraperWords.occursIn(text)
	}
	isOtherController := b.IsForTraefik && ingressNginxWords.occursIn(text)
	isOnlyMonitoring := monitoringWords.occursIn(text) && !proxyWords.occursIn(text)
	return isOtherController || isOnlyMonitoring
}

// knownScraper returns a scraper in another namespace that a server admits on other ports, or else the zero pod.
func (l *linter) knownScraper(server pod) pod {
	for _, r := range server.rules(policy.Ingress) {
		for _, peer := range r.Peers {
			namespace := withRequired(nil, peer.Namespaces)[identity.NameLabel]
			if r.Action == policy.Accept && namespace != server.Namespace && scraperWords.occursIn(namespace) {
				return l.syntheticPod(namespace, withRequired(nil, peer.Pods))
			}
		}
	}
	return pod{}
}

// backendKind is what decides the possible clients of a backend.
type backendKind struct {
	namespace, kind string
	denialCode      Code
}

// sameNamespaceClients returns the pods of a backend's own namespace that may be its client.
func (l *linter) sameNamespaceClients(b BackendRef) []pod {
	key := backendKind{b.Namespace, b.Object.Kind, b.DenialCode}
	if _, isKnown := l.neighborClients[key]; !isKnown {
		l.neighborClients[key] = slices.Clip(l.findSameNamespaceClients(key))
	}
	return l.neighborClients[key]
}

// findSameNamespaceClients takes a pod for a route's controller if it has a role or is named like a proxy. It needs both
// if it is itself behind such a route.
func (l *linter) findSameNamespaceClients(b backendKind) []pod {
	namespace, isForProxy := b.namespace, false
	namesClient, labelsClient := proxyWords.occursIn, proxyWords.occursIn
	switch {
	case b.denialCode == ScrapeDenied:
		namesClient, labelsClient = scraperWords.occursIn, scraperWords.occursIn
	case b.denialCode == WebhookDenied:
		namesClient, labelsClient = apiProxyWords.occursIn, apiProxyWords.occursIn
	case b.kind == "VirtualService":
		namesClient, labelsClient = istioGatewayName.MatchString, istioGatewayLabels.MatchString
	default:
		isForProxy = true
	}
	// An installer's name tells what it installs. The name of any other resource tells only what it is for.
	mayCreateClient := func(g PodGenerator) bool {
		installsClient := g.IsInstaller && namesClient(g.Name)
		return installsClient || namesClient(g.Kind)
	}
	if namesClient(namespace) || slices.ContainsFunc(l.PodGenerators[namespace], mayCreateClient) {
		return []pod{l.syntheticPod(namespace, nil)}
	}
	all := filter(l.pods[namespace], func(p pod) bool {
		hasName := namesClient(p.String()) || labelsClient(labels.Set(p.Labels).String())
		// A controller under any other name still needs a role, to find the routes.
		hasRole := isForProxy && l.hasActiveRole(Object{"ServiceAccount", namespace, p.workload.ServiceAccount})
		if b.denialCode == RouteDenied && hasName != hasRole {
			return !l.isBehindRoute(p, b.kind)
		}
		return hasName
	})
	coversNamespace := func(p policy.Policy) bool { return slices.Contains(l.namespacesOf(p), namespace) }
	for _, p := range slices.Concat(l.policies[namespace], filter(l.policies[""], coversNamespace)) {
		for _, peer := range p.AllPeers() {
			if peer.OwnNamespace && requiresLabels(peer) && namesClient(peer.Pods.String()) {
				all = append(all, l.syntheticPod(namespace, withRequired(nil, peer.Pods)))
			}
		}
	}
	return all
}

// isBehindRoute reports whether a route of the given kind leads to a pod. Such a pod, for example an
// application's API gateway, is rarely the controller of those routes.
func (l *linter) isBehindRoute(p pod, kind string) bool {
	return slices.ContainsFunc(l.servicesOf(p), func(s service) bool {
		return slices.ContainsFunc(l.Backends, func(b BackendRef) bool {
			return b.Service == s.Object.Name && b.Namespace == p.Namespace && b.Object.Kind == kind
		})
	})
}
