package compile

import (
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// Compiler maintains the desired ruleset incrementally, at a cost proportional to each change. The result depends only
// on the current input, and not on the order of the calls or on how often they are repeated. It is not safe for
// concurrent use.
type Compiler struct {
	// See the package comment for a diagram of the data flow between the components below.
	identities  *identity.Table
	policies    *policyStore
	network     *networkWriter
	attachments *attachmentManager
	chains      *chainManager
	groups      *groupCompiler
	peers       *peerIndex
	lists       *listPool
	sets        *setFiller
	identityMap *identityMapper
	gatewayPods *gatewayPodWriter
	limits      *rateLimitWriter
	pathMTUs    *pathMTUWriter
	desired     *desiredRuleset
	revocations *revocationLog

	closingPeriod       time.Duration
	placeholderPolicies []policy.Name // the policies that KeepIsolation has added
}

// nameHashFunc hashes the canonical description of a chain or set. The result becomes part of the object's name.
type nameHashFunc func(text string) string

// hash128 returns the first 128 bits of the SHA-256 of s in hex, for use in chain and set names.
func hash128(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:16])
}

// NewCompiler returns a Compiler without input. Its ruleset has only the fixed chains and sets, which block all pod
// traffic.
func NewCompiler() *Compiler { return newCompilerWithHash(hash128) }

// newCompilerWithHash wires the parts of a Compiler together. Tests pass a weak hash to provoke name collisions.
func newCompilerWithHash(hash nameHashFunc) *Compiler {
	c := &Compiler{identities: identity.NewTable(), policies: newPolicyStore(), peers: newPeerIndex(), desired: newDesiredRuleset()}
	c.lists = newListPool(c.desired, hash)
	c.network = &networkWriter{desired: c.desired, lists: c.lists, dirty: true}
	c.identityMap = newIdentityMapper(c.identities, c.desired)
	c.sets = newSetFiller(c.identities, c.peers, c.identityMap, c.desired)
	c.groups = &groupCompiler{identities: c.identities, peers: c.peers, lists: c.lists, network: c.network, dns: &policy.ClusterDNS{}, hash: hash, cache: newRuleCache()}
	c.chains = newChainManager(c.policies, c.groups, c.sets, c.desired)
	c.attachments = newAttachmentManager(c.identities, c.policies, c.chains, newEntryChainPool(c.desired, hash), c.desired)
	c.gatewayPods = &gatewayPodWriter{identities: c.identities, attachments: c.attachments, desired: c.desired}
	c.limits = &rateLimitWriter{attachments: c.attachments, desired: c.desired}
	c.pathMTUs = &pathMTUWriter{desired: c.desired}
	c.revocations = &revocationLog{}
	c.desired.putFixedObjects()
	return c
}

// recompute applies all pending changes to the desired ruleset. The order matters. Identities come first, so that
// chains are up to date before attachments acquire them. The identity map comes last, once it is known which identities
// the chains select.
func (c *Compiler) recompute() {
	identityChanges, policyChanges := c.identities.TakeChanges(), c.policies.takeChanges()
	c.recordRevocations(identityChanges, policyChanges)
	c.sets.recomputeIdentities(identityChanges)

	stale := c.chains.staleChains(policyChanges)
	c.attachments.markAffected(identityChanges, policyChanges)
	c.updateClosingPods()
	if c.attachments.hasChanges() {
		c.limits.markAttachmentsChanged()
	}
	c.attachments.update()
	c.chains.update(stale)
	c.network.update()
	c.gatewayPods.update(c.network.current.Egress, identityChanges)
	c.lists.deleteUnused()
	c.groups.cache = newRuleCache()

	c.sets.recomputeNamedPorts(identityChanges)
	c.identityMap.update(identityChanges)
	c.attachments.updateFastPathExclusions()
	c.limits.update()
	c.pathMTUs.update()
}

// Ruleset returns a copy of the complete desired ruleset.
func (c *Compiler) Ruleset() ruleset.Ruleset {
	c.recompute()
	return c.desired.clone()
}

// Commit returns the transaction that turns the ruleset of the previous Commit into the current one.
func (c *Compiler) Commit() ruleset.Transaction {
	c.recompute()
	t := c.desired.commit()
	c.revocations.commit(t)
	return t
}
