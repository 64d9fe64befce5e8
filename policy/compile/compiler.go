package compile

import (
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// Compiler maintains the desired ruleset incrementally, at a cost proportional to each change. The result equals that
// of Compile, whatever the order of the calls and however often they are repeated. It is not safe for concurrent use.
type Compiler struct {
	identities          *identity.Table
	policies            map[policy.Name]policy.Policy
	policiesByNamespace map[string]map[policy.Name]struct{} // policy names by namespace
	subjects            subjectIndex
	attachments         map[string]*attachmentState // keyed by host interface name
	addressClaims       map[netip.Addr][]string     // the interfaces that claim each IP, sorted; the first one owns it
	network             Network
	limits              rateLimits
	pathMTUs            pathMTUState
	audits              auditState
	schedule            policySchedule
	sharedChains        map[string]*sharedChain

	peers           peerIndex
	chains          map[string]*policyChain
	chainsByPolicy  map[policy.Name][]*policyChain
	namedPortChains map[*policyChain]struct{} // chains with an ipBlock rule that has named ports
	identityRefs    map[*identity.Identity]*identityRef
	podDenyGroups   int                   // number of rule groups that deny pods, and therefore also unknown pod IPs
	mapsAllPods     bool                  // the identity map holds all pod IPs, not only those that rules select
	domainRefs      map[policy.Domain]int // number of rule groups that use each domain
	lists           map[string]*sharedList
	exceptionLists  []string            // lists that the guard chains hold a reference to
	hash            func(string) string // hashes an object's contents for its name; tests replace it
	desired         *desiredRuleset
	dirty           dirtyState
}

// dirtyState records what has changed since the last recompute.
type dirtyState struct {
	policies           map[policy.Name]*policy.Policy // previous version of each changed policy; nil if it is new
	attachments        map[string]struct{}
	deletedAttachments []*attachmentState              // deleted attachments that are still in the ruleset
	remappedIdentities map[*identity.Identity]struct{} // identities that rules started or stopped selecting
	unusedChains       map[*policyChain]struct{}
	unusedLists        map[string]struct{} // lists whose reference count dropped to zero
	cache              ruleCache
	network            bool
	limits             bool
	pathMTUs           bool
}

// NewCompiler returns a Compiler without input. Its ruleset has only the fixed chains and sets, which block all pod
// traffic.
func NewCompiler() *Compiler {
	c := &Compiler{
		identities: identity.NewTable(), policies: map[policy.Name]policy.Policy{}, policiesByNamespace: map[string]map[policy.Name]struct{}{},
		subjects: subjectIndex{}, attachments: map[string]*attachmentState{}, addressClaims: map[netip.Addr][]string{},
		peers: newPeerIndex(), chains: map[string]*policyChain{}, chainsByPolicy: map[policy.Name][]*policyChain{},
		namedPortChains: map[*policyChain]struct{}{}, identityRefs: map[*identity.Identity]*identityRef{}, domainRefs: map[policy.Domain]int{},
		lists: map[string]*sharedList{}, hash: hash128, audits: newAuditState(),
		schedule: policySchedule{windows: map[policy.Name]policy.Term{}}, sharedChains: map[string]*sharedChain{},
		desired: newDesiredRuleset(), dirty: newDirtyState(),
	}
	c.dirty.network = true
	c.desired.putFixedObjects()
	return c
}

// PutPod adds or updates a pod.
func (c *Compiler) PutPod(p identity.Pod) { c.identities.PutPod(p) }

// DeletePod removes a pod.
func (c *Compiler) DeletePod(k identity.PodKey) { c.identities.DeletePod(k) }

// ReplacePods replaces all pods with the given ones.
func (c *Compiler) ReplacePods(pods []identity.Pod) { c.identities.ReplacePods(pods) }

// PutNamespace adds a namespace, or updates its labels and its audit mode.
func (c *Compiler) PutNamespace(n identity.Namespace) {
	c.identities.PutNamespace(n)
	c.setNamespaceMode(n.Name, n.Mode)
}

// DeleteNamespace removes a namespace.
func (c *Compiler) DeleteNamespace(name string) {
	c.identities.DeleteNamespace(name)
	c.setNamespaceMode(name, "")
}

// ReplaceNamespaces replaces all namespaces with the given ones.
func (c *Compiler) ReplaceNamespaces(all []identity.Namespace) {
	c.identities.ReplaceNamespaces(all)
	c.replaceNamespaceModes(all)
}

// PutPolicy adds or updates a policy. A policy in audit mode is left out of the ruleset, and is visible only through
// Part. A policy whose enforcement window has ended is treated likewise, but only from the next SetTime on, because the
// time from the last call may be stale.
func (c *Compiler) PutPolicy(p policy.Policy) {
	if p.InAudit(c.audits.namespaceModes[p.Namespace]) {
		c.storeAudited(p)
		return
	}
	c.storeEnforced(p)
}

func (c *Compiler) storeAudited(p policy.Policy) {
	c.DeletePolicy(p.Key())
	c.audits.put(p)
	c.schedule.put(p)
}

func (c *Compiler) storeEnforced(p policy.Policy) {
	c.audits.delete(p.Key())
	c.schedule.put(p)
	c.dirty.markPolicy(p.Key(), c.policies)
	if was, ok := c.policies[p.Key()]; ok {
		c.subjects.delete(was)
	}
	c.subjects.put(p)
	c.policies[p.Key()] = p
	if c.policiesByNamespace[p.Namespace] == nil {
		c.policiesByNamespace[p.Namespace] = map[policy.Name]struct{}{}
	}
	c.policiesByNamespace[p.Namespace][p.Key()] = struct{}{}
}

// DeletePolicy removes a policy, whether it is enforced or audited.
func (c *Compiler) DeletePolicy(n policy.Name) {
	c.audits.delete(n)
	if _, had := c.schedule.windows[n]; had {
		c.schedule.delete(n)
	}
	if was, ok := c.policies[n]; ok {
		c.subjects.delete(was)
		c.dirty.markPolicy(n, c.policies)
		delete(c.policies, n)
		delete(c.policiesByNamespace[n.Namespace], n)
		if len(c.policiesByNamespace[n.Namespace]) == 0 {
			delete(c.policiesByNamespace, n.Namespace)
		}
	}
}

// ReplacePolicies replaces all policies with the given ones.
func (c *Compiler) ReplacePolicies(all []policy.Policy) {
	clear(c.audits.policies)
	clear(c.schedule.windows)
	c.schedule.changeCount++
	keep := make(map[policy.Name]struct{}, len(all))
	for _, p := range all {
		keep[p.Key()] = struct{}{}
		c.PutPolicy(p)
	}
	for n := range c.policies {
		if _, ok := keep[n]; !ok {
			c.DeletePolicy(n)
		}
	}
}

// PutAttachment adds an attachment, or replaces the one on its interface.
func (c *Compiler) PutAttachment(a Attachment) {
	if old := c.attachments[a.Interface]; old != nil && reflect.DeepEqual(old.Attachment, a) {
		return
	}
	c.DeleteAttachment(a.Interface)
	a.Addresses = slices.Clone(a.Addresses)
	c.attachments[a.Interface] = &attachmentState{Attachment: a}
	for _, addr := range a.Addresses {
		claims := append(c.addressClaims[addr], a.Interface)
		slices.Sort(claims)
		c.addressClaims[addr] = claims
	}
	c.repinAddresses(a.Addresses)
	c.dirty.attachments[a.Interface] = struct{}{}
}

// DeleteAttachment removes the attachment on the named host interface, which closes the interface to traffic.
func (c *Compiler) DeleteAttachment(name string) {
	a := c.attachments[name]
	if a == nil {
		return
	}
	delete(c.attachments, name)
	for _, addr := range a.Addresses {
		c.addressClaims[addr] = slices.DeleteFunc(c.addressClaims[addr], func(s string) bool { return s == name })
	}
	c.repinAddresses(a.Addresses)
	c.dirty.deletedAttachments = append(c.dirty.deletedAttachments, a)
}

// ReplaceAttachments replaces all attachments with the given ones.
func (c *Compiler) ReplaceAttachments(all []Attachment) {
	keep := make(map[string]struct{}, len(all))
	for _, a := range all {
		keep[a.Interface] = struct{}{}
	}
	for name := range c.attachments {
		if _, ok := keep[name]; !ok {
			c.DeleteAttachment(name)
		}
	}
	for _, a := range all {
		c.PutAttachment(a)
	}
}

// SetNetwork replaces the node addresses and settings from which the guard and NAT chains are built.
func (c *Compiler) SetNetwork(n Network) {
	if reflect.DeepEqual(c.network, n) {
		return
	}
	c.network = n
	c.dirty.network = true
}

// Ruleset returns a copy of the complete desired ruleset.
func (c *Compiler) Ruleset() ruleset.Ruleset {
	c.recompute()
	return c.desired.clone()
}

// Commit returns the transaction that turns the ruleset of the previous Commit into the current one.
func (c *Compiler) Commit() ruleset.Transaction {
	c.recompute()
	return c.desired.commit()
}

// Opened reports whether the attachment on an interface is open in the ruleset of the last Commit.
func (c *Compiler) Opened(name string) bool {
	_, ok := c.desired.ruleset.Sets[ruleset.SetOpened].Elements[ruleset.InterfaceKey(name)]
	return ok
}

// Claimed reports whether the API server assigns any of the attachment's IPs to another pod.
func (c *Compiler) Claimed(a Attachment) bool {
	return slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return c.identities.Claimed(addr, a.Pod) })
}

// Hint records a node's announcement of which pod has an IP, which may arrive before the pod's status does.
func (c *Compiler) Hint(h identity.Hint) { c.identities.Hint(h) }

// DropHints removes the announcements that have expired.
func (c *Compiler) DropHints(now time.Time) { c.identities.DropHints(now) }

// Unstated returns the attachments whose pods have no IP in their status yet.
func (c *Compiler) Unstated() []Attachment {
	var out []Attachment
	for _, a := range c.attachments {
		if !c.identities.Stated(identity.Pin{Pod: a.Pod, UID: a.UID}) {
			out = append(out, a.Attachment)
		}
	}
	return out
}

// Counts holds the number of objects in a Compiler. Audited counts the policies that are in audit mode or outside their
// enforcement window, Opened the attachments that may pass traffic, Subjects the attachments that a policy selects, and
// Elements the elements of all sets except dynamic ones.
type Counts struct {
	Pods, Namespaces, Identities, Policies, Audited int
	Attachments, Opened, Subjects, Chains, Elements int
}

// Counts returns the object counts as of the last Commit.
func (c *Compiler) Counts() Counts {
	n := Counts{Policies: len(c.policies) + c.audits.count(), Audited: c.audits.count() + c.countOutsideWindow(), Attachments: len(c.attachments), Chains: len(c.chains), Elements: c.desired.elementCount}
	n.Pods, n.Namespaces, n.Identities = c.identities.Counts()
	n.Opened = len(c.desired.ruleset.Sets[ruleset.SetOpened].Elements)
	for _, a := range c.attachments {
		if a.ingress.hasPolicy() || a.egress.hasPolicy() {
			n.Subjects++
		}
	}
	return n
}
