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
	table       *identity.Table
	policies    map[policy.Name]policy.Policy
	policiesIn  map[string]map[policy.Name]struct{} // policy names by namespace
	subjects    subjectIndex
	attachments map[string]*attached    // keyed by host interface name
	claims      map[netip.Addr][]string // the interfaces that claim each IP, sorted; the first one owns it
	network     Network
	limits      limits
	proved      proved
	audits      audits
	terms       terms
	shared      map[string]*shared

	peers          peerIndex
	chains         map[string]*chain
	chainsOf       map[policy.Name][]*chain
	byAddress      map[*chain]struct{} // chains with an ipBlock rule that has named ports
	names          map[*identity.Identity]*naming
	closing        int                   // number of rule groups that deny pods, and therefore also unknown pod IPs
	namesAll       bool                  // the identity map holds all pod IPs, not only those that rules select
	domains        map[policy.Domain]int // number of rule groups that use each domain
	lists          map[string]*list
	exceptionLists []string            // lists that the guard chains hold a reference to
	hash           func(string) string // hashes an object's contents for its name; tests replace it
	want           *desired
	dirty          dirt
}

// dirtyState records what has changed since the last recompute.
type dirt struct {
	policies    map[policy.Name]*policy.Policy // previous version of each changed policy; nil if it is new
	attachments map[string]struct{}
	departed    []*attached                     // deleted attachments that are still in the ruleset
	renamed     map[*identity.Identity]struct{} // identities that rules started or stopped selecting
	unused      map[*chain]struct{}
	idle        map[string]struct{} // lists whose reference count dropped to zero
	memo        memo
	network     bool
	limits      bool
	proved      bool
}

// NewCompiler returns a Compiler without input. Its ruleset has only the fixed chains and sets, which block all pod
// traffic.
func NewCompiler() *Compiler {
	c := &Compiler{
		table: identity.NewTable(), policies: map[policy.Name]policy.Policy{}, policiesIn: map[string]map[policy.Name]struct{}{},
		subjects: subjectIndex{}, attachments: map[string]*attached{}, claims: map[netip.Addr][]string{},
		peers: newPeerIndex(), chains: map[string]*chain{}, chainsOf: map[policy.Name][]*chain{},
		byAddress: map[*chain]struct{}{}, names: map[*identity.Identity]*naming{}, domains: map[policy.Domain]int{},
		lists: map[string]*list{}, hash: hash128, audits: newAudits(),
		terms: terms{of: map[policy.Name]policy.Term{}}, shared: map[string]*shared{},
		want: newDesired(), dirty: newDirt(),
	}
	c.dirty.network = true
	c.want.static()
	return c
}

// PutPod adds or updates a pod.
func (c *Compiler) PutPod(p identity.Pod) { c.table.PutPod(p) }

// DeletePod removes a pod.
func (c *Compiler) DeletePod(k identity.PodKey) { c.table.DeletePod(k) }

// ReplacePods replaces all pods with the given ones.
func (c *Compiler) ReplacePods(pods []identity.Pod) { c.table.ReplacePods(pods) }

// PutNamespace adds a namespace, or updates its labels and its audit mode.
func (c *Compiler) PutNamespace(n identity.Namespace) {
	c.table.PutNamespace(n)
	c.setMode(n.Name, n.Mode)
}

// DeleteNamespace removes a namespace.
func (c *Compiler) DeleteNamespace(name string) {
	c.table.DeleteNamespace(name)
	c.setMode(name, "")
}

// ReplaceNamespaces replaces all namespaces with the given ones.
func (c *Compiler) ReplaceNamespaces(all []identity.Namespace) {
	c.table.ReplaceNamespaces(all)
	c.setModes(all)
}

// PutPolicy adds or updates a policy. A policy in audit mode is left out of the ruleset, and is visible only through
// Part. A policy whose enforcement window has ended is treated likewise, but only from the next SetTime on, because the
// time from the last call may be stale.
func (c *Compiler) PutPolicy(p policy.Policy) {
	if p.InAudit(c.audits.modes[p.Namespace]) {
		c.setAside(p)
		return
	}
	c.enforce(p)
}

func (c *Compiler) setAside(p policy.Policy) {
	c.DeletePolicy(p.Key())
	c.audits.put(p)
	c.terms.put(p)
}

func (c *Compiler) enforce(p policy.Policy) {
	c.audits.drop(p.Key())
	c.terms.put(p)
	c.dirty.note(p.Key(), c.policies)
	if was, ok := c.policies[p.Key()]; ok {
		c.subjects.delete(was)
	}
	c.subjects.put(p)
	c.policies[p.Key()] = p
	if c.policiesIn[p.Namespace] == nil {
		c.policiesIn[p.Namespace] = map[policy.Name]struct{}{}
	}
	c.policiesIn[p.Namespace][p.Key()] = struct{}{}
}

// DeletePolicy removes a policy, whether it is enforced or audited.
func (c *Compiler) DeletePolicy(n policy.Name) {
	c.audits.drop(n)
	if _, had := c.terms.of[n]; had {
		c.terms.delete(n)
	}
	if was, ok := c.policies[n]; ok {
		c.subjects.delete(was)
		c.dirty.note(n, c.policies)
		delete(c.policies, n)
		delete(c.policiesIn[n.Namespace], n)
		if len(c.policiesIn[n.Namespace]) == 0 {
			delete(c.policiesIn, n.Namespace)
		}
	}
}

// ReplacePolicies replaces all policies with the given ones.
func (c *Compiler) ReplacePolicies(all []policy.Policy) {
	clear(c.audits.policies)
	clear(c.terms.of)
	c.terms.changes++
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
	c.attachments[a.Interface] = &attached{Attachment: a}
	for _, addr := range a.Addresses {
		claims := append(c.claims[addr], a.Interface)
		slices.Sort(claims)
		c.claims[addr] = claims
	}
	c.repin(a.Addresses)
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
		c.claims[addr] = slices.DeleteFunc(c.claims[addr], func(s string) bool { return s == name })
	}
	c.repin(a.Addresses)
	c.dirty.departed = append(c.dirty.departed, a)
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
	return c.want.copy()
}

// Commit returns the transaction that turns the ruleset of the previous Commit into the current one.
func (c *Compiler) Commit() ruleset.Transaction {
	c.recompute()
	return c.want.commit()
}

// Opened reports whether the attachment on an interface is open in the ruleset of the last Commit.
func (c *Compiler) Opened(name string) bool {
	_, ok := c.want.ruleset.Sets[ruleset.SetOpened].Elements[ruleset.InterfaceKey(name)]
	return ok
}

// Claimed reports whether the API server assigns any of the attachment's IPs to another pod.
func (c *Compiler) Claimed(a Attachment) bool {
	return slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return c.table.Claimed(addr, a.Pod) })
}

// Hint records a node's announcement of which pod has an IP, which may arrive before the pod's status does.
func (c *Compiler) Hint(h identity.Hint) { c.table.Hint(h) }

// DropHints removes the announcements that have expired.
func (c *Compiler) DropHints(now time.Time) { c.table.DropHints(now) }

// Unstated returns the attachments whose pods have no IP in their status yet.
func (c *Compiler) Unstated() []Attachment {
	var out []Attachment
	for _, a := range c.attachments {
		if !c.table.Stated(identity.Pin{Pod: a.Pod, UID: a.UID}) {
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
	n := Counts{Policies: len(c.policies) + c.audits.count(), Audited: c.audits.count() + c.coming(), Attachments: len(c.attachments), Chains: len(c.chains), Elements: c.want.size}
	n.Pods, n.Namespaces, n.Identities = c.table.Counts()
	n.Opened = len(c.want.ruleset.Sets[ruleset.SetOpened].Elements)
	for _, a := range c.attachments {
		if a.ingress.bound() || a.egress.bound() {
			n.Subjects++
		}
	}
	return n
}
