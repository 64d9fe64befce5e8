package lint

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kithnet/kith/policy"
)

// The lists of Report.SkippedChecks for addresses that give no finding, although a policy may deny them.
const (
	unknownIfDialed    = "whether these denied addresses are dialed:"
	unknownDestination = "where these addresses lead:"
	unknownIfUDPNeeded = "whether these addresses need UDP, which is denied:"
	unknownReaders     = "which readers need the addresses in these ConfigMaps:"
)

// checkAddresses finds the Services that a workload's configuration names, and that it may not reach.
func (l *linter) checkAddresses() {
	for _, namespace := range l.namespaceNames {
		readers := map[string][]pod{} // by ConfigMap
		for _, client := range filter(l.pods[namespace], pod.mayDial) {
			for _, a := range client.workload.Addresses {
				l.checkAddress(client, a, "")
			}
			for _, use := range client.workload.ConfigMaps {
				for _, a := range l.ConfigMaps[Object{"ConfigMap", namespace, use.Name}] {
					if use.Key == a.Setting {
						l.checkAddress(client, a, "")
					}
				}
			}
			for _, name := range client.configMaps() {
				readers[name] = append(readers[name], client)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(readers)) {
			l.checkSharedAddresses(Object{"ConfigMap", namespace, name}, readers[name])
		}
	}
}

func (l *linter) checkAddress(client pod, a Address, advice string) {
	denied, _ := l.evaluateAddress(client, a)
	if denied == nil {
		return
	}
	shown := l.redacted(client, a)
	f := Finding{Code: AddressDenied, Location: a.Location, Message: fmt.Sprintf("names %s in %s", shown, a.Setting), Advice: advice}
	f.key, f.hidesPort = addressKey{client.String(), a.String()}, shown.Port != a.Port
	if a.Object != client.workload.Object {
		f.Message += " for " + client.String()
	}
	l.addDenial(f, denied, client.workload.Object)
}

// redacted removes a number that may be a password, unless the input has the Service and its port.
func (l *linter) redacted(client pod, a Address) Address {
	s, found := l.serviceAt(client, a)
	_, isInInput := l.findService(s.Object.Namespace, s.Object.Name)
	isConfirmed := found && isInInput && slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.Number == a.Port })
	if a.mayBeCredentials && !isConfirmed {
		a.Port = 0
	}
	return a
}

// checkSharedAddresses finds the addresses of a ConfigMap that none of its readers may reach. A workload that reads the
// whole ConfigMap may need only some of its keys.
func (l *linter) checkSharedAddresses(configMap Object, readers []pod) {
	// All addresses are evaluated first, because each finding adds a fix that later verdicts must consider.
	unreached := filter(l.ConfigMaps[configMap], func(a Address) bool { return l.isDeniedToAll(readers, a) })
	for _, a := range unreached {
		s, _ := l.serviceAt(readers[0], a)
		clients := filter(readers, func(p pod) bool { return p.reads(a) && !p.mayAdvertise(s, a) && !l.isCopiedToJob(p, a) })
		advice := ""
		if len(clients) > 1 {
			advice = fmt.Sprintf("check which of the %d workloads that read the ConfigMap need the rule", len(clients))
		}
		// A reader that names the key already has its finding.
		namesKey := func(p pod) bool {
			return slices.Contains(p.workload.ConfigMaps, ConfigMapUse{configMap.Name, a.Setting})
		}
		if len(clients) == 0 {
			l.addUnknownAddress(unknownIfDialed, a)
		} else if !slices.ContainsFunc(clients, namesKey) {
			l.checkAddress(clients[0], a, advice)
		}
	}
}

// isDeniedToAll reports whether the policies deny an address to every reader that may be its client. If they deny it to
// only some readers, it lists the ConfigMap as unknown.
func (l *linter) isDeniedToAll(readers []pod, a Address) bool {
	s, _ := l.serviceAt(readers[0], a)
	d := l.serviceDestination(s, a)
	// Only a Service with pods in the input is the same destination for all readers.
	canFilter := a.usage < notDialed && d.unknownReason == "" && len(d.servers) > 0 && !slices.ContainsFunc(d.servers, pod.isSynthetic)
	var someDenied, someReach bool
	for _, reader := range readers {
		switch {
		case !reader.reads(a) || reader.mayAdvertise(s, a):
		case canFilter && l.lacksRules(reader, d):
			someDenied = true
		case canFilter && someReach: // dialing for every reader would take quadratic time
		default:
			denied, mayReach := l.evaluateAddress(reader, a)
			someDenied, someReach = someDenied || denied != nil, someReach || mayReach
		}
		if someDenied && someReach {
			l.addUnknown(unknownReaders, a.Object.Namespace+"/"+a.Object.Name)
			return false
		}
	}
	return someDenied
}

// lacksRules reports whether each connection to a destination is isolated at one end, without any rule for it. Unlike
// deniedSides, it is quick enough for every pair of a reader and an address.
func (l *linter) lacksRules(client pod, d destination) bool {
	for _, server := range d.servers {
		for _, port := range d.ports {
			if s := (connectionSide{policy.Ingress, server, client, port}); !l.lacksRule(s) && !l.lacksRule(s.opposite()) {
				return false
			}
		}
	}
	return true
}

func (l *linter) lacksRule(s connectionSide) bool {
	port, exists := s.server().resolve(s.port)
	hasPort := func(p policy.Port) bool {
		isInRange := p.First <= port.First && port.First <= p.Last
		mayHaveNumber := p.Name != "" || isInRange
		return p.Protocol == port.Protocol && mayHaveNumber
	}
	hasRule := func(p policy.Policy) bool {
		return slices.ContainsFunc(rulesOf(p, s.direction), func(r policy.Rule) bool {
			isForPort := r.AllPorts || slices.ContainsFunc(r.Ports, hasPort)
			return isForPort && len(s.peerVariants(p, r)) > 0
		})
	}
	isolates := func(p policy.Policy) bool { return p.Tier == policy.NetworkPolicy && p.RulesFor(s.direction) != nil }
	if !exists || s.subject.isHostNetwork() || s.peer.isHostNetwork() || !slices.ContainsFunc(s.subject.policies, isolates) {
		return false
	}
	isFix := func(p policy.Policy) bool { return s.subject.isSelectedBy(p) && hasRule(p) }
	isFixed := slices.ContainsFunc(l.fixes.matching(s.subject), isFix) || slices.ContainsFunc(l.newRules.matching(s.subject), isFix)
	return !isFixed && !slices.ContainsFunc(s.subject.policies, hasRule) && !slices.ContainsFunc(l.ForeignPolicies, s.isAffectedBy)
}

// evaluateAddress returns the sides that deny a client's connection to an address. If the denial rests on a guess, it
// lists the address as unknown instead. mayReach means that the client may be one for which the address works.
func (l *linter) evaluateAddress(client pod, a Address) (denied []connectionSide, mayReach bool) {
	d := l.destinationOf(client, a)
	if len(d.servers) == 0 {
		if d.unknownReason != "" && l.mayDeny(client, a) {
			l.addUnknownAddress(d.unknownReason, a)
		}
		return nil, true
	}
	if d.unknownReason == "" {
		l.declare(declaration{by: a.Object, host: a.String()}, declaredConnection{client, d.servers, d.ports})
	} else if a.usage == dialed && len(d.ports) > 0 { // too uncertain for a finding, but it may need a wide rule
		l.declaredConnections = append(l.declaredConnections, declaredConnection{client, d.servers, d.ports})
	}
	if denied = l.deniedSides(client, d.servers, d.ports); denied == nil && d.unknownReason == "" {
		denied = l.deniedOverUDP(client, a, d)
	}
	switch {
	case denied == nil:
		return nil, true
	case d.unknownReason != "":
		l.addUnknownAddress(d.unknownReason, a)
		return nil, true
	case l.isCopiedToJob(client, a):
		l.addUnknownAddress(unknownIfDialed, a)
		return nil, false
	}
	return denied, false
}

// addUnknownAddress lists an address as unknown. It names only the setting, because the value may be anything.
func (l *linter) addUnknownAddress(list string, a Address) {
	if l.OnlyNamespace == "" || l.OnlyNamespace == a.Object.Namespace {
		l.addUnknown(list, a.Object.Namespace+"/"+a.Object.Name+" ("+a.Setting+")")
	}
}

// mayDeny reports whether a policy could deny an address whose server is unknown.
func (l *linter) mayDeny(client pod, a Address) bool {
	isIsolated := len(connectionSide{direction: policy.Egress, subject: client}.isolating()) > 0
	if isIsolated && !slices.ContainsFunc(client.rules(policy.Egress), allowsEverything) {
		return !client.isHostNetwork()
	}
	// A placeholder may be replaced by the name of a Service in the client's namespace.
	return a.Host == "" && slices.ContainsFunc(l.policies[client.Namespace], func(p policy.Policy) bool { return p.Ingress != nil })
}

// isCopiedToJob reports whether a Job has an HTTP URL in the same variable as a Deployment. A migration usually gets
// its application's whole environment, and dials only the database.
func (l *linter) isCopiedToJob(client pod, a Address) bool {
	isVariable := a.Setting != "args" && a.Setting != "command"
	if client.isSynthetic() || client.workload.Object.Kind != "Job" || !a.isHTTP || !isVariable {
		return false
	}
	isSame := func(b Address) bool { return b.Setting == a.Setting && b.Host == a.Host }
	return slices.ContainsFunc(l.pods[client.Namespace], func(p pod) bool {
		if p.workload.Object.Kind != "Deployment" {
			return false
		}
		if a.Object.Kind == "ConfigMap" {
			return p.reads(a) && !slices.Contains(client.workload.ConfigMaps, ConfigMapUse{a.Object.Name, a.Setting})
		}
		return slices.ContainsFunc(p.workload.Addresses, isSame)
	})
}

func (p pod) mayDial() bool { return !p.isSynthetic() && !p.workload.Finished }

func (p pod) configMaps() (names []string) {
	for _, use := range p.workload.ConfigMaps {
		names = append(names, use.Name)
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// reads reports whether a workload gets the key of a ConfigMap that has the address.
func (p pod) reads(a Address) bool {
	key, whole := ConfigMapUse{a.Object.Name, a.Setting}, ConfigMapUse{Name: a.Object.Name}
	uses := p.workload.ConfigMaps
	getsWithAllKeys := slices.Contains(uses, whole) && !slices.Contains(p.workload.OverriddenKeys, key)
	return getsWithAllKeys || slices.Contains(uses, key)
}

// addressesOf returns the addresses that a pod may dial.
func (l *linter) addressesOf(p pod) []Address {
	if !p.mayDial() {
		return nil
	}
	all := slices.Clone(p.workload.Addresses)
	for _, name := range p.configMaps() {
		all = append(all, filter(l.ConfigMaps[Object{"ConfigMap", p.Namespace, name}], p.reads)...)
	}
	return slices.DeleteFunc(all, func(a Address) bool { return a.usage >= notDialed })
}
