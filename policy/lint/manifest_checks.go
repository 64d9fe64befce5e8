package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

const reservedKeys = reservedkeys.Peer + ", " + reservedkeys.Domain + " and " + reservedkeys.SubdomainsOf

// checkManifest finds the mistakes that show in a policy's manifest alone.
func (l *linter) checkManifest(p policy.Policy) {
	source := l.Policies[p.Key()]
	for d, rules := range source.InactiveRules {
		l.assumeFixed(p, d, rules...)
		l.add(Finding{
			Code: PolicyTypeMissing, Location: source.Locate("spec." + d.String()),
			Message: fmt.Sprintf("has %s rules without effect, because policyTypes omits %s", d, policyType(d)),
			Edits:   []Edit{l.edit(p, Add, "spec.policyTypes", policyType(d))},
			Advice:  fmt.Sprintf("check the rules first, because the pods then lose all %s that no rule allows", d),
		})
	}
	for _, field := range source.NullLabels {
		l.add(Finding{
			Code: LabelWithoutValue, Location: source.Locate(field), Advice: `give the label a value, or "" for the empty value`,
			Message: "has no value in " + field + ", so kubectl apply drops the label",
		})
	}
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			if key := misspelledKey(peer); key != "" {
				l.add(Finding{
					Code: MisspelledPeerKey, Location: source.Locate(r.peerField(i)), key: key,
					Message: "selects pods by the ordinary label " + key, Advice: "use one of " + reservedKeys,
				})
			}
		}
	}
}

// misspelledKey returns a key of the peer's pod selector that resembles a reserved key, or "".
func misspelledKey(peer policy.Peer) string {
	for _, r := range requirements(peer.Pods) {
		prefix, name, _ := strings.Cut(strings.ToLower(r.Key()), "/")
		resembles := func(word string) bool { return strings.Contains(name, word) }
		if strings.HasPrefix(prefix, "kith") && slices.ContainsFunc([]string{"peer", "domain", "fqdn", "api"}, resembles) {
			return r.Key()
		}
	}
	return ""
}
