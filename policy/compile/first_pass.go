package compile

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// While labels are pending (see policy.DecideWithPending), a pod's entry chain first calls a second set of policy
// chains, which evaluate the newest labels. This first pass either drops a packet or returns, so it cannot allow
// anything.
//
// An accepting rule may be in a subchain, and nftables returns only one level. The rule therefore sets a flag, and the
// callers skip their remaining rules. The flag is ruleset.ArrivedBit, which is the only bit of the packet mark that is
// always Kith's. Its value is restored after the pass.
//
// Accepting rules must not go to the confirmed chains directly. Many kernels validate a chain again for each rule that
// leads to it (nft_chain_validate), so a commit would take the product of the two passes' sizes. The nested passes
// would also use up the kernel's 16 levels of chains. They would need all 15 below the base chain, and the separate
// pass needs 12.

// labelVersion selects the labels that a policy chain evaluates.
type labelVersion uint8

const (
	confirmedLabels labelVersion = iota
	newestLabels
)

func (v labelVersion) of(id *identity.Identity) *identity.Identity {
	if v == newestLabels {
		return id.Newest()
	}
	return id
}

// returnIfAccepted returns the rule that ends a chain of the first pass after one of its subchains has accepted.
func returnIfAccepted() ruleset.Rule { return rule.Return(ruleset.Arrived{}) }

// firstPassRules returns the rules of an entry chain that call the first pass, or nil if it has no policies for the
// traffic that d handles. There is one chain for each value that the borrowed bit must get back, and a packet passes
// one.
func (p *entryChainPool) firstPassRules(a *attachmentState, d base.Dispatcher) []ruleset.Rule {
	isClear, clearBit := ruleset.Mark{Mask: ruleset.ArrivedBit}, rule.New(ruleset.SetMark{Mask: ruleset.ArrivedBit})
	var tiers []ruleset.Rule
	for _, name := range p.acquireTierTargets(a, a.firstPass, d) {
		tiers = append(tiers, rule.Jump(name, isClear))
	}
	if len(tiers) == 0 {
		return nil
	}
	forSet := slices.Concat([]ruleset.Rule{clearBit}, tiers, []ruleset.Rule{rule.New(ruleset.SetArrived{})})
	return []ruleset.Rule{
		rule.Jump(p.acquireSharedChain(a, "newest_", forSet), ruleset.Arrived{}),
		rule.Jump(p.acquireSharedChain(a, "newest_", append(tiers, clearBit)), isClear),
	}
}

// changedPendingIdentities returns the identities with pending labels that have appeared or gone.
func changedPendingIdentities(changes identity.Changes) map[*identity.Identity]struct{} {
	pending := map[*identity.Identity]struct{}{}
	for _, ids := range []map[*identity.Identity]struct{}{changes.Added, changes.Removed} {
		for id := range ids {
			if id.Newest() != id {
				pending[id] = struct{}{}
			}
		}
	}
	return pending
}

// pendingEffects finds the local pods that some identities with pending labels affect. It is valid until a policy
// changes.
type pendingEffects struct {
	policies    *policyStore
	pending     map[*identity.Identity]struct{}
	peersDiffer map[policy.Name]bool // the cached results of selectsOtherPeers
}

// affect reports whether pending labels change which policies select a pod, or which peers those policies select.
func (e pendingEffects) affect(subject *identity.Identity) bool {
	if len(e.pending) == 0 || subject == nil {
		return false
	}
	for _, namespace := range []string{"", subject.Namespace()} {
		for _, version := range bothVersions(subject) {
			for p := range e.policies.policiesSelecting(namespace, version) {
				if selectsSubject(p, subject) != selectsSubject(p, subject.Newest()) || e.selectsOtherPeers(p) {
					return true
				}
			}
		}
	}
	return false
}

func (e pendingEffects) selectsOtherPeers(p policy.Policy) bool {
	if _, known := e.peersDiffer[p.Key()]; !known {
		e.peersDiffer[p.Key()] = slices.ContainsFunc(p.AllPeers(), func(peer policy.Peer) bool {
			for id := range e.pending {
				if peerSelects(p.Namespace, peer, id) != peerSelects(p.Namespace, peer, id.Newest()) {
					return true
				}
			}
			return false
		})
	}
	return e.peersDiffer[p.Key()]
}

// bothVersions returns an identity, followed by its newest version if that differs.
func bothVersions(id *identity.Identity) []*identity.Identity {
	return slices.Compact([]*identity.Identity{id, id.Newest()})
}

func selectsSubject(p policy.Policy, id *identity.Identity) bool {
	return p.Selects(id.Namespace(), id.NamespaceLabels(), id.Labels())
}

func selectsEitherVersion(p policy.Policy, id *identity.Identity) bool {
	return selectsSubject(p, id) || id.Newest() != id && selectsSubject(p, id.Newest())
}
