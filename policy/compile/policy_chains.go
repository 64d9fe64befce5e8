package compile

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// policyChain is the nftables chain for the policies of one tier and direction that select a local pod. Pods with the
// same policies share it, provided that their named ports resolve to the same numbers. If a ClusterNetworkPolicy has a
// peer in the subject's namespace, only the pods of one namespace share the chain, so that its sets can hold the pods
// of that namespace and a packet meets no extra rule.
type policyChain struct {
	name          string
	tier          policy.Tier
	direction     policy.Direction
	labels        labelVersion
	policies      []policy.Name // sorted by name
	resolvedPorts resolvedPortNames
	namespace     string // set only if a ClusterNetworkPolicy limits the chain to the pods of one namespace
	refCount      int    // number of references from attachments
	groups        []*ruleGroup
	domains       []policy.Domain // the domains in the FQDN rules of groups, sorted
	logsDenials   bool            // denied packets are logged to NFLOG
}

// canonicalText returns the chain's policy names, resolved named ports and namespace as text, which identifies the
// chain within its tier, direction and pass. The chain's name contains a hash of this text.
func (ch *policyChain) canonicalText() string {
	var b strings.Builder
	for _, p := range ch.policies {
		fmt.Fprintf(&b, "%s\n", p)
	}
	b.WriteString(ch.resolvedPorts.String())
	if ch.namespace != "" {
		fmt.Fprintf(&b, "\nin %s", ch.namespace)
	}
	return b.String()
}

// subjectNamespace returns the namespace of the pods to which the chain applies its policy p. It is empty if those pods
// may be in several namespaces, and no peer of p then depends on it.
func (ch *policyChain) subjectNamespace(p policy.Policy) string {
	return cmp.Or(p.Namespace, ch.namespace)
}

// chainManager owns the policy chains. It builds a chain when the first attachment needs it, rebuilds it when its
// policies change, and deletes it after the last attachment has released it.
type chainManager struct {
	policies      *policyStore
	groupCompiler *groupCompiler
	setFiller     *setFiller
	network       *networkWriter
	desired       *desiredRuleset
	hash          nameHashFunc
	byName        map[string]*policyChain
	byPolicy      map[policy.Name][]*policyChain
	unused        map[*policyChain]struct{} // chains whose reference count has dropped to zero since the last update
}

func newChainManager(policies *policyStore, groups *groupCompiler, sets *setFiller, desired *desiredRuleset) *chainManager {
	return &chainManager{
		policies:      policies,
		groupCompiler: groups,
		setFiller:     sets,
		network:       groups.network,
		desired:       desired,
		hash:          groups.hash,
		byName:        map[string]*policyChain{},
		byPolicy:      map[policy.Name][]*policyChain{},
		unused:        map[*policyChain]struct{}{},
	}
}

// acquirePodChains acquires the current and scheduled chains of the policies that select subject. The chains match
// peers by the given version of their labels.
func (m *chainManager) acquirePodChains(subject *identity.Identity, labels labelVersion) podChains {
	chainsAt := func(at time.Time) switchover {
		return switchover{at, m.acquireTierChains(policy.Ingress, subject, at, labels), m.acquireTierChains(policy.Egress, subject, at, labels)}
	}
	current := chainsAt(m.policies.schedule.now)
	c := podChains{ingress: current.ingress, egress: current.egress}
	for _, at := range m.policies.switchoverTimes(subject) {
		c.switchovers = append(c.switchovers, chainsAt(at))
	}
	return c
}

// acquireTierChains acquires the chains of all tiers that apply to subject in one direction at the given time.
func (m *chainManager) acquireTierChains(d policy.Direction, subject *identity.Identity, at time.Time, labels labelVersion) tierChains {
	w := tierChains{m.acquireChain(policy.Admin, d, subject, at, labels), m.acquireChain(policy.NetworkPolicy, d, subject, at, labels)}
	if w.networkOrBaseline == nil {
		w.networkOrBaseline = m.acquireChain(policy.Baseline, d, subject, at, labels)
	}
	return w
}

// acquireChain returns the chain with the policies of a tier and direction that apply to subject at the given time, and
// increments its reference count. It creates the chain if necessary, and returns nil if no policy applies.
func (m *chainManager) acquireChain(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time, labels labelVersion) *policyChain {
	applicable := m.policies.applicablePolicies(t, d, subject, at)
	if len(applicable) == 0 {
		return nil
	}
	ch := &policyChain{tier: t, direction: d, labels: labels}
	for _, p := range applicable {
		ch.policies = append(ch.policies, p.Key())
		if p.HasSameNamespacePeer(d) {
			ch.namespace = subject.Namespace()
		}
	}
	if d == policy.Ingress {
		ch.resolvedPorts = resolveIngressPortNames(subject, applicable)
	}
	known := m.assignChainName(ch)
	if known != nil {
		known.refCount++
		return known
	}
	m.byName[ch.name] = ch
	for _, p := range ch.policies {
		m.byPolicy[p] = append(m.byPolicy[p], ch)
	}
	m.installChain(ch)
	ch.refCount++
	return ch
}

// assignChainName sets ch.name, and returns the existing chain with the same policies, if any. A hash collision with a
// different chain is resolved by hashing again with a counter.
func (m *chainManager) assignChainName(ch *policyChain) (existing *policyChain) {
	text, marker := ch.canonicalText(), ""
	if ch.labels == newestLabels {
		marker = ruleset.FirstPassMarker
	}
	for n := 0; ; n++ {
		ch.name = ruleset.ChainName(ch.tier, ch.direction, marker+m.hash(fmt.Sprintf("%d\n%s", n, text)))
		existing = m.byName[ch.name]
		if existing == nil || existing.canonicalText() == text {
			return existing
		}
	}
}

// releaseChain decrements a chain's reference count. An unused chain is kept until the end of recompute, because
// another attachment may acquire it.
func (m *chainManager) releaseChain(ch *policyChain) {
	if ch.refCount--; ch.refCount == 0 {
		m.unused[ch] = struct{}{}
	}
}

// staleChains returns the chains that must be rebuilt: those with a changed policy, the egress chains if the DNS pods
// changed and, if the Network changed, those that depend on node IPs or have the wrong logging setting.
func (m *chainManager) staleChains(changed map[policy.Name]*policy.Policy) map[*policyChain]struct{} {
	stale := map[*policyChain]struct{}{}
	for n, was := range changed {
		is, exists := m.policies.enforced[n]
		for _, ch := range m.byPolicy[n] {
			if !exists || was == nil || !sameRulesInDirection(*was, is, ch.direction) {
				stale[ch] = struct{}{}
			}
		}
	}
	if m.groupCompiler.updateClusterDNS() {
		for _, ch := range m.byName {
			if ch.hasUntrackedVariant() {
				stale[ch] = struct{}{}
			}
		}
	}
	if m.network.dirty {
		for _, ch := range m.byName {
			if ch.logsDenials != m.network.current.LogDenials || slices.ContainsFunc(ch.groups, func(x *ruleGroup) bool { return x.dependsOnNodes }) {
				stale[ch] = struct{}{}
			}
		}
	}
	return stale
}

// sameRulesInDirection reports whether two versions of a policy have the same tier, priority and rules in direction d.
func sameRulesInDirection(was, is policy.Policy, d policy.Direction) bool {
	return was.Tier == is.Tier && was.Priority == is.Priority && reflect.DeepEqual(was.RulesFor(d), is.RulesFor(d))
}

// update rebuilds the stale chains that are still in use, and deletes the chains that no attachment uses any more.
func (m *chainManager) update(stale map[*policyChain]struct{}) {
	for ch := range stale {
		if ch.refCount > 0 {
			m.rebuildChain(ch)
		}
	}
	for ch := range m.unused {
		if ch.refCount == 0 {
			m.deleteChain(ch)
		}
	}
	m.unused = map[*policyChain]struct{}{}
}

// deleteChain removes an unused chain and its sets from the ruleset.
func (m *chainManager) deleteChain(ch *policyChain) {
	old := ch.groups
	m.uninstallChainContents(ch)
	m.setFiller.deleteGroupSets(old)
	m.desired.deleteChain(ch.name)
	if ch.hasUntrackedVariant() {
		m.desired.deleteChain(ch.name + base.UntrackedSuffix)
	}
	delete(m.byName, ch.name)
	for _, p := range ch.policies {
		m.byPolicy[p] = slices.DeleteFunc(m.byPolicy[p], func(o *policyChain) bool { return o == ch })
		if len(m.byPolicy[p]) == 0 {
			delete(m.byPolicy, p)
		}
	}
}

// rebuildChain recompiles a chain after one of its policies or the nodes changed. It removes and re-adds all of the
// chain's objects, but only the net changes appear in the next transaction.
func (m *chainManager) rebuildChain(ch *policyChain) {
	old := ch.groups
	m.uninstallChainContents(ch)
	m.installChain(ch)
	m.setFiller.deleteGroupSets(old, ch.groups...)
}

// installChain compiles a chain's policies, and adds the chain with its sets and subchains to the ruleset.
func (m *chainManager) installChain(ch *policyChain) {
	ch.groups, ch.logsDenials = nil, m.network.current.LogDenials
	for _, g := range m.policies.splitIntoRuns(ch) {
		x := m.groupCompiler.buildGroup(ch, g)
		ch.groups = append(ch.groups, x)
		m.setFiller.fillGroupSets(ch, x)
		if x.matchesAll {
			break // the group matches every packet, so later rules are unreachable
		}
	}
	ch.domains = domainsOf(ch.groups)
	for _, chain := range ch.withUntrackedVariant() {
		m.desired.putChain(chain)
	}
	for _, x := range ch.groups {
		for _, subchain := range x.subchains() {
			m.desired.putChain(subchain)
		}
	}
}

// uninstallChainContents reverts installChain, except that the nftables chain and its emptied sets stay in the ruleset.
func (m *chainManager) uninstallChainContents(ch *policyChain) {
	m.setFiller.clearChainSets(ch)
	for _, x := range ch.groups {
		m.groupCompiler.releaseGroup(ch, x)
		for _, subchain := range x.subchains() {
			m.desired.deleteChain(subchain.Name)
		}
	}
}
