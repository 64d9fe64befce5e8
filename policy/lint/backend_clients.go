package lint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/software"
)

// findAddOns returns the pods that may serve routes or scrape metrics. A policy for such pods gives a synthetic pod if
// the input lacks the pods themselves.
func (l *linter) findAddOns() (all []pod) {
	isAddOn := func(labels map[string]string) bool {
		return software.IsIngressController(labels) || software.MayScrape(labels)
	}
	for _, namespace := range l.namespaceNames {
		all = append(all, filter(l.pods[namespace], func(p pod) bool {
			return isAddOn(p.Labels) && !p.workload.Finished && !strings.HasSuffix(p.workload.Object.Kind, "Job")
		})...)
		for _, p := range l.policies[namespace] {
			if required, exact := exactLabels(p.Subject); exact && isAddOn(required) && l.locate(p, "").File != "" {
				all = append(all, filter(l.possiblePods(p), pod.isSynthetic)...)
			}
		}
	}
	return all
}

// knownClients returns the pods of which one must reach a backend, the most likely one first.
func (l *linter) knownClients(b BackendRef) []pod {
	if b.DenialCode == RouteDenied && !b.IsLoadBalancer {
		class := b.Class
		if b.Object.Kind == "Ingress" {
			class = cmp.Or(l.IngressClasses[class], class)
		}
		return filter(l.addOns, func(p pod) bool { return software.ServesClass(p.Labels, class) })
	}
	// A port's name makes no scraper connect, and an operator's Prometheus ignores annotations.
	isScrapedByAnnotation := b.Service == "" && !l.hasMonitors
	isTarget := strings.HasSuffix(b.Object.Kind, "Monitor") || isScrapedByAnnotation
	scrapers := filter(l.addOns, func(p pod) bool { return software.IsScraper(p.Labels) })
	if b.DenialCode != ScrapeDenied || !isTarget || len(scrapers) == 0 {
		return nil
	}
	return append(scrapers, filter(l.addOns, func(p pod) bool { return software.MayScrape(p.Labels) && !software.IsScraper(p.Labels) })...)
}

// deniedAtKnownClients returns the denied sides of the connection from a backend's controller or scraper, if that
// client's egress is denied and no other such client may connect.
func (l *linter) deniedAtKnownClients(b BackendRef, servers []pod, ports []policy.Port) (first []connectionSide) {
	clients := l.knownClients(b)
	if len(clients) == 0 && b.DenialCode == RouteDenied && !b.IsLoadBalancer && l.isolatesEgressOutside(b.Namespace) {
		l.addUnknown("the egress of the controller of", b.Object.String())
	}
	for _, client := range clients {
		isIsolated := len(connectionSide{direction: policy.Egress, subject: client}.isolating()) > 0
		isOutsidePodNetwork := len(servers) == 0 || slices.ContainsFunc(servers, pod.isHostNetwork)
		if isIsolated && isOutsidePodNetwork {
			l.addUnknown("egress to nodes or outside hosts for", b.Object.String())
		}
		denied := l.deniedSides(client, servers, ports)
		if denied == nil || l.mayBeFromChart(client) || slices.ContainsFunc(servers, client.isSame) {
			return nil
		}
		if b.DenialCode == ScrapeDenied && !l.hasMonitors && client.Namespace != b.Namespace && client.scrapesOnlyOwnNamespace() {
			l.addUnknown("whether a scraper of another namespace reads the annotations of", b.Object.String())
		} else if first == nil && denied[0].direction == policy.Egress {
			first = denied
		}
	}
	return first
}

// withController completes the result of deniedToAnyClient if the servers deny the only known controller of a route's
// class. The fix then admits that controller instead of every client. If the servers admit other clients, one of those
// may be a controller that the input lacks, so the denial is only possible.
func (l *linter) withController(b BackendRef, denied []connectionSide, servers []pod, ports []policy.Port) (_ []connectionSide, isPossible bool) {
	if b.DenialCode != RouteDenied || !l.namesController(b) {
		return denied, false
	}
	controllers := l.knownClients(b)
	isIngress := func(s connectionSide) bool { return s.direction == policy.Ingress }
	if len(controllers) != 1 || !slices.ContainsFunc(l.deniedSides(controllers[0], servers, ports), isIngress) {
		return denied, false
	}
	if denied == nil {
		l.addUnknown("whether a backend admits another controller, although it denies "+controllers[0].String()+":", b.Object.String())
		return l.deniedSides(controllers[0], servers, ports), true
	}
	denied[0].peer = controllers[0]
	return denied, false
}

// namesController reports whether a route has exactly one class.
func (l *linter) namesController(b BackendRef) bool {
	hasDefaultClass := b.Object.Kind == "Ingress" && l.IngressClasses[""] != ""
	hasClass := b.Class != "" || hasDefaultClass
	return hasClass && !b.HasOtherGateways
}

// deniedToKonnectivity returns the sides that keep Konnectivity's agents from a webhook. That is no finding, because
// the API server may call webhooks directly.
func (l *linter) deniedToKonnectivity(b BackendRef, servers []pod, ports []policy.Port) (denied []connectionSide) {
	isInScope := l.OnlyNamespace == "" || b.Namespace == l.OnlyNamespace
	if b.DenialCode != WebhookDenied || !isInScope {
		return nil
	}
	for _, agent := range filter(l.pods["kube-system"], func(p pod) bool { return software.IsKonnectivityAgent(p.Namespace, p.Labels) }) {
		client, targets := agent, slices.Clone(servers)
		if agent.isHostNetwork() { // it may connect from any node, so only a rule for everyone certainly admits it
			client = pod{}
			for i := range targets {
				targets[i].policies = withoutIngressPeers(targets[i].policies)
			}
		}
		if l.deniedSides(client, targets, ports) != nil {
			l.addUnknown("webhooks that may fail if the API server calls them through "+agent.String()+":", b.Object.String())
			denied = l.deniedSides(agent, servers, ports)
		}
	}
	return denied
}

// withoutIngressPeers returns the ingress policies with only their rules for everyone.
func withoutIngressPeers(policies []policy.Policy) (all []policy.Policy) {
	for _, p := range filter(policies, func(p policy.Policy) bool { return p.Ingress != nil }) {
		all = append(all, withRules(p, policy.Ingress, filter(*p.Ingress, func(r policy.Rule) bool { return r.AllPeers })))
	}
	return all
}

// scrapesOnlyOwnNamespace reports whether a scraper has egress rules for pods, and all but those for DNS stay in its
// namespace. It is then probably a team's own, which ignores the annotations of the rest of the cluster.
func (p pod) scrapesOnlyOwnNamespace() bool {
	var peers []policy.Peer
	for _, r := range filter(p.rules(policy.Egress), func(r policy.Rule) bool { return !hasDNS(r) }) {
		peers = append(peers, filter(r.Peers, policy.Peer.SelectsPods)...)
	}
	return len(peers) > 0 && !slices.ContainsFunc(peers, func(peer policy.Peer) bool { return !peer.OwnNamespace })
}

// isolatesEgressOutside reports whether a policy restricts the egress of pods in another namespace.
func (l *linter) isolatesEgressOutside(namespace string) bool {
	return slices.ContainsFunc(l.Cluster.Policies, func(p policy.Policy) bool { return p.Egress != nil && p.Namespace != namespace })
}
