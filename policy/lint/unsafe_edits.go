package lint

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/peercidrs"
)

// A rule without peers admits everyone, so no edit may add, extend or activate one. linter.edit and linter.addRule make
// all edits, and mark such an edit with the advice that replaces it. linter.add removes the marked edits.

// withoutUnsafeEdits replaces each marked edit with its advice.
func (f Finding) withoutUnsafeEdits() Finding {
	for _, e := range f.Edits {
		f.addAdvice(e.replacementAdvice)
	}
	f.Edits = filter(f.Edits, func(e Edit) bool { return e.replacementAdvice == "" })
	return f
}

func (f *Finding) addAdvice(text string) {
	if !strings.Contains(f.Advice, text) {
		f.Advice = strings.TrimPrefix(f.Advice+"; "+text, "; ")
	}
}

// isForAnyone reports whether a rule has no peers, or a peer for all IPs or for all pods of the cluster.
func (r rule) isForAnyone() bool {
	return r.AllPeers || slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool { return !isSpecific(peer) && !peer.OwnNamespace })
}

// adviceForOpenRule returns the advice that replaces an edit of p, if a rule for anyone would then admit more.
func (l *linter) adviceForOpenRule(p policy.Policy, e Edit) string {
	rules := slices.Collect(eachRule(p))
	for d, omitted := range l.Policies[p.Key()].InactiveRules {
		if e.Field == "spec.policyTypes" {
			rules = slices.Collect(eachRule(withRules(p, d, omitted)))
		}
	}
	for _, r := range rules {
		// A policy that starts to apply only restricts a pod, unless another policy isolates that pod.
		mayIsolate := func(other policy.Policy) bool { return other.Key() != p.Key() && other.RulesFor(r.direction) != nil }
		activatesRule := e.Field == "spec.policyTypes" || e.Field == "spec.podSelector"
		mayOpen := activatesRule && slices.ContainsFunc(l.policies[p.Namespace], mayIsolate)
		if r.isForAnyone() && (mayOpen || strings.HasPrefix(e.Field, r.field+".ports")) {
			value, _ := json.Marshal(e.Value) // an edit has only maps, lists, strings and numbers
			action := map[string]string{Add: "add %s to %s", Replace: "write %s in %s"}[e.Op]
			return fmt.Sprintf("name the peers of %s in %s, unless that rule is meant for everyone, and then "+action, r.field, e.Object, value, e.Field)
		}
	}
	return ""
}

// adviceForUnknownPeer says which rule a side needs, if the input does not show its peer.
func (s connectionSide) adviceForUnknownPeer() string {
	const apiServerLabel = reservedkeys.Peer + "=api-server"
	switch {
	case s.peer.isUnknownAPIServer():
		return "allow egress to the IPs and the port in the EndpointSlice default/kubernetes or, with Kith, to the pod label " + apiServerLabel
	case s.peer.host != nil:
		return "allow egress to the server's IPs with an ipBlock or, with Kith, to the pod label " + reservedkeys.Domain + "=" + s.peer.host.name
	case s.peer.callsWebhook:
		return "admit the API server to this port with an ipBlock or, with Kith, by the pod label " + apiServerLabel + "; if it connects through konnectivity-agent, admit that"
	}
	return "add a rule for this port that names the client, which the input does not show; with Kith, kith policy suggest --denied writes it from the denied connections"
}

// visibleSourceRanges returns the source ranges of a load balancer, if a rule for them admits exactly its clients. With
// externalTrafficPolicy: Cluster, nodes hide the clients. A private range may contain pods.
func (l *linter) visibleSourceRanges(b BackendRef) []netip.Prefix {
	mayHavePods := func(p netip.Prefix) bool {
		return slices.ContainsFunc(append(peercidrs.PrivateRanges(), netip.MustParsePrefix("fc00::/7")), p.Overlaps)
	}
	for _, f := range l.Frontends {
		isOfBackend := b.IsLoadBalancer && f.Namespace == b.Namespace && f.Service == b.Service
		if isOfBackend && f.IsLocal && !f.IsProxied && !slices.ContainsFunc(f.SourceRanges, mayHavePods) {
			return f.SourceRanges
		}
	}
	return nil
}
