package compile

import (
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// PutPod adds or updates a pod.
func (c *Compiler) PutPod(p identity.Pod) { c.identities.PutPod(p) }

// DeletePod removes a pod.
func (c *Compiler) DeletePod(k identity.PodKey) { c.identities.DeletePod(k) }

// ReplacePods replaces all pods with the given ones. A local pod that is missing from them gets no closing period,
// because its last labels are unknown.
func (c *Compiler) ReplacePods(pods []identity.Pod) {
	isGone := func(a *attachmentState) bool { return c.identities.LookupPod(a.Pod, a.UID) == nil }
	existing := slices.DeleteFunc(slices.Collect(maps.Values(c.attachments.byInterface)), isGone)
	c.identities.ReplacePods(pods)
	for _, a := range existing {
		if isGone(a) {
			a.closing.isOutdated = true
		}
	}
}

// PutAnnouncement records a node's announcement of which pod has an IP, which may arrive before the pod's status does.
func (c *Compiler) PutAnnouncement(h identity.Announcement) { c.identities.PutAnnouncement(h) }

// ExpireAnnouncements removes the pod IP announcements that have expired. See [identity.Table.ExpireAnnouncements].
func (c *Compiler) ExpireAnnouncements(now, podsAsOf time.Time) {
	c.identities.ExpireAnnouncements(now, podsAsOf)
}

// PutNamespace adds a namespace, or updates its labels and its audit mode.
func (c *Compiler) PutNamespace(n identity.Namespace) {
	c.identities.PutNamespace(n)
	c.policies.setNamespaceMode(n.Name, n.Mode)
}

// DeleteNamespace removes a namespace.
func (c *Compiler) DeleteNamespace(name string) {
	c.identities.DeleteNamespace(name)
	c.policies.setNamespaceMode(name, "")
}

// ReplaceNamespaces replaces all namespaces with the given ones.
func (c *Compiler) ReplaceNamespaces(all []identity.Namespace) {
	c.identities.ReplaceNamespaces(all)
	c.policies.replaceNamespaceModes(all)
}

// PutPolicy adds or updates a policy. A policy in audit mode is left out of the ruleset, and is returned only by
// [Compiler.ClusterSubset]. A policy whose enforcement window has ended is moved to audit mode by the next SetTime
// call, not here, because the Compiler's stored time may be stale.
func (c *Compiler) PutPolicy(p policy.Policy) { c.policies.put(p) }

// DeletePolicy removes a policy, whether it is enforced or audited.
func (c *Compiler) DeletePolicy(n policy.Name) { c.policies.delete(n) }

// ReplacePolicies replaces all policies with the given ones.
func (c *Compiler) ReplacePolicies(all []policy.Policy) { c.policies.replace(all) }

// PutPolicyDeferringAudit is PutPolicy for callers whose copy of the policy's Namespace may be stale. If the policy is
// currently enforced and only the Namespace's mode would put it in audit mode, it stays enforced until
// ApplyDeferredAudit is called, and PutPolicyDeferringAudit returns true.
func (c *Compiler) PutPolicyDeferringAudit(p policy.Policy) (waits bool) {
	return c.policies.putDeferringAudit(p)
}

// ApplyDeferredAudit applies the namespace's current mode to the policies that PutPolicyDeferringAudit kept enforced.
func (c *Compiler) ApplyDeferredAudit(name string) { c.policies.applyDeferredAudit(name) }

// SetTime sets the current time. A policy whose enforcement window has ended is then treated as audited. It stays so
// until it is put again, even if the clock goes back.
func (c *Compiler) SetTime(now time.Time) { c.policies.setTime(now) }

// PutAttachment adds an attachment, or replaces the one on its interface.
func (c *Compiler) PutAttachment(a Attachment) { c.attachments.put(a) }

// DeleteAttachment removes the attachment on the named host interface, which blocks the interface's traffic.
func (c *Compiler) DeleteAttachment(name string) { c.attachments.delete(name) }

// ReplaceAttachments replaces all attachments with the given ones.
func (c *Compiler) ReplaceAttachments(all []Attachment) { c.attachments.replace(all) }

// SetNetwork replaces the node addresses and settings from which the anti-spoofing and NAT chains are built.
func (c *Compiler) SetNetwork(n Network) {
	c.recordReleasedCIDRs(n)
	c.network.set(n)
}

// SetPodRateLimit limits the new connections per second of each local pod. Zero means unlimited.
func (c *Compiler) SetPodRateLimit(perPod uint32) { c.limits.setPerPod(perPod) }

// SetRateLimits replaces all rate limits for individual IPs.
func (c *Compiler) SetRateLimits(all []RateLimit) { c.limits.setPerAddress(all) }

// SetConfirmedMTUs replaces the confirmed path MTUs. ICMP errors that report a lower MTU for one of these IPs are
// dropped, because the kernel would otherwise fragment the tunnel's packets for ten minutes. Other errors reach the
// kernel as usual. If an IP occurs twice, the smaller MTU is used.
func (c *Compiler) SetConfirmedMTUs(all []ruleset.ConfirmedMTU) { c.pathMTUs.set(all) }
