package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// isolatesNamespaces reports whether the Deny rule of decision d belongs to ClusterNetworkPolicies that keep the
// namespaces apart, which they do with a peer for the subject's namespace.
func (s connectionSide) isolatesNamespaces(d policy.Decision) bool {
	isDenyRule := !d.Allowed && d.Policy.Name != ""
	return isDenyRule && slices.ContainsFunc(s.subject.policies, func(p policy.Policy) bool {
		return p.Tier.String() == d.Tier && p.HasSameNamespacePeer(s.direction)
	})
}

// isolatesNamespacesByDefault is like isolatesNamespaces, but only for the Baseline, which a NetworkPolicy replaces.
func (s connectionSide) isolatesNamespacesByDefault(d policy.Decision) bool {
	return d.Tier == policy.Baseline.String() && s.isolatesNamespaces(d)
}

// lacksContents reports whether the input has no pod, Service or NetworkPolicy of a namespace.
func (l *linter) lacksContents(namespace string) bool {
	return len(l.pods[namespace])+len(l.services[namespace])+len(l.policies[namespace]) == 0
}

// adviceForDenyRule says how to allow a side that the rule of decision d denies. There is no edit: a first NetworkPolicy
// for only this connection would also cut off the peers that the Baseline accepts.
func (s connectionSide) adviceForDenyRule(d policy.Decision) string {
	advice := fmt.Sprintf("accept the connection before spec.%s[%d] of ClusterNetworkPolicy %s", s.direction, d.Rule, d.Policy)
	if s.direction == policy.Ingress && s.isolatesNamespacesByDefault(d) {
		advice += fmt.Sprintf(", or run kith policy suggest %s --by namespace --denied --from %s; a NetworkPolicy for only this client would replace the Baseline and deny the others",
			s.subject.Namespace, s.peer.endpoint().shortName())
	}
	return advice
}

// deniedAcrossNamespaces returns the denied sides of the connection from a backend's controller or scraper, if
// ClusterNetworkPolicies close the servers to other namespaces. Those policies deny only pods, so the denial is only
// possible unless the input shows the client.
func (l *linter) deniedAcrossNamespaces(b BackendRef, servers []pod, ports []policy.Port) (denied []connectionSide, isPossible bool) {
	if b.IsLoadBalancer || b.DenialCode == WebhookDenied || len(servers) == 0 || len(ports) == 0 {
		return nil, false
	}
	fromAnyPod := connectionSide{policy.Ingress, servers[0], pod{}, ports[0]}
	if !fromAnyPod.isolatesNamespaces(fromAnyPod.decision()) {
		return nil, false
	}
	mayAdmitOther := l.mayAdmitUnknownClient(b, servers, ports)
	clients := l.knownClients(b)
	if len(clients) == 0 {
		needsClient := b.DenialCode == RouteDenied || strings.HasSuffix(b.Object.Kind, "Monitor")
		if !needsClient || mayAdmitOther {
			return nil, false
		}
		l.addUnknown("whether a pod of another namespace is the client of", b.Object.String())
		return []connectionSide{fromAnyPod}, true
	}
	for _, client := range slices.Backward(clients) {
		denied = l.deniedSides(client, servers, ports)
		if !slices.ContainsFunc(denied, func(s connectionSide) bool { return s.direction == policy.Ingress }) {
			return nil, false
		}
	}
	if b.DenialCode == ScrapeDenied && !l.hasMonitors && clients[0].scrapesOnlyOwnNamespace() {
		return nil, false // deniedAtKnownClients lists it as unknown
	}
	mayHaveOtherController := b.DenialCode == RouteDenied && !l.namesController(b)
	if isPossible = mayAdmitOther || mayHaveOtherController; isPossible {
		l.addUnknown("whether a backend has another client, although it denies "+clients[0].String()+":", b.Object.String())
	}
	return denied, isPossible
}

// mayAdmitUnknownClient reports whether a neighbor of the servers may be a backend's client, or whether a rule accepts
// all pods or pods that are named like that client.
func (l *linter) mayAdmitUnknownClient(b BackendRef, servers []pod, ports []policy.Port) bool {
	words := controllerWords
	if b.DenialCode == ScrapeDenied {
		words = scraperWords
	}
	isAdmitted := func(client pod) bool {
		return !slices.ContainsFunc(servers, client.isSame) && l.deniedSides(client, servers, ports) == nil
	}
	lacksClientName := func(scope policy.Policy) bool {
		return !hasValue(words, withRequired(nil, scope.Namespaces), withRequired(nil, scope.Subject))
	}
	for _, server := range servers {
		for _, port := range ports {
			s := connectionSide{policy.Ingress, server, pod{cannotMatch: lacksClientName}, port}
			if s.decision().Allowed || slices.ContainsFunc(server.policies, s.mayBeAllowedBy) {
				return true
			}
		}
	}
	return slices.ContainsFunc(l.sameNamespaceClients(b), isAdmitted)
}
