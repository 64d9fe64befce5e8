package compile

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// IsUnblocked reports whether the ruleset of the last Commit lets new connections pass on the named pod interface.
func (c *Compiler) IsUnblocked(name string) bool {
	_, ok := c.desired.ruleset.Sets[ruleset.SetUnblocked].Elements[ruleset.InterfaceKey(name)]
	a := c.attachments.byInterface[name]
	return ok && (a == nil || !a.closing.isClosing())
}

// HasIPConflict reports whether the API server assigns any of the attachment's IPs to another pod.
func (c *Compiler) HasIPConflict(a Attachment) bool {
	return slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return c.identities.IsUsedByOtherPod(addr, a.Pod) })
}

// IsAnnounced reports whether another node has announced that a pod has the IP. The Compiler may not have that pod yet.
func (c *Compiler) IsAnnounced(a netip.Addr) bool { return c.identities.IsAnnounced(a) }

// IsOutsidePodCIDRs reports whether a pod has the IP although its Node is deleted, or no longer has the IP in its pod
// CIDRs.
func (c *Compiler) IsOutsidePodCIDRs(a netip.Addr) bool {
	node, hasPod := c.identities.NodeOfIP(a)
	return hasPod && !slices.ContainsFunc(c.network.current.Nodes, func(n policy.Node) bool { return n.Name == node && supernet.AnyContains(n.PodCIDRs, a) })
}

// Assignments returns a view of which pod has each IP. It must not be used concurrently with the Compiler.
func (c *Compiler) Assignments() identity.Assignments { return c.identities }

// WithoutStatusIP returns the attachments that have no IP in their pod's status yet. The status may still list the IPs
// of the pod's previous sandbox.
func (c *Compiler) WithoutStatusIP() []Attachment {
	var out []Attachment
	for _, a := range c.attachments.byInterface {
		statusIPs := c.identities.StatusIPs(identity.PodRef{Pod: a.Pod, UID: a.UID})
		if !slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return slices.Contains(statusIPs, addr) }) {
			out = append(out, a.Attachment)
		}
	}
	return out
}

// Counts holds the number of objects in a Compiler.
//   - Audited: policies that are in audit mode or outside their enforcement window.
//   - Unblocked: attachments whose interface is unblocked.
//   - Subjects: attachments that a policy selects.
//   - Elements: elements of all sets except dynamic sets.
type Counts struct {
	Pods, Namespaces, Identities, Policies, Audited    int
	Attachments, Unblocked, Subjects, Chains, Elements int
}

// Counts returns the object counts as of the last Commit.
func (c *Compiler) Counts() Counts {
	n := Counts{
		Policies:    len(c.policies.enforced) + c.policies.auditPolicies.count(),
		Audited:     c.policies.auditPolicies.count() + c.policies.countOutsideWindow(),
		Attachments: len(c.attachments.byInterface),
		Chains:      len(c.chains.byName),
		Elements:    c.desired.elementCount,
	}
	n.Pods, n.Namespaces, n.Identities = c.identities.Counts()
	n.Unblocked = len(c.desired.ruleset.Sets[ruleset.SetUnblocked].Elements)
	for _, a := range c.attachments.byInterface {
		if a.ingress.hasPolicy() || a.egress.hasPolicy() {
			n.Subjects++
		}
	}
	return n
}

// NextSwitchover returns the next time at which an enforcement window starts or ends, or the zero time if there is
// none.
func (c *Compiler) NextSwitchover() (next time.Time) { return c.policies.schedule.nextBoundary() }

// EnforcementWindows returns the enforcement windows of all policies that have one.
func (c *Compiler) EnforcementWindows() map[policy.Name]policy.EnforcementWindow {
	return maps.Clone(c.policies.schedule.windows)
}

// WindowChangeCount returns a counter that is incremented whenever a policy's enforcement window is added, changed or
// removed.
func (c *Compiler) WindowChangeCount() int { return c.policies.schedule.changeCount }

// ReservedPortMatcher returns a function that reports whether a destination is one of Kith's node-to-node ports on a
// node IP, which the current ruleset exempts from DNAT. The function is safe for concurrent use.
func (c *Compiler) ReservedPortMatcher() func(protocol uint8, destination netip.AddrPort) bool {
	ports, nodes := c.network.current.Ports.elementKeys(), c.network.current.Nodes
	return func(protocol uint8, to netip.AddrPort) bool {
		return slices.Contains(ports, ruleset.ExactKey(ruleset.ProtocolPart(protocol), ruleset.PortPart(to.Port(), to.Port()))) &&
			slices.ContainsFunc(nodes, func(n policy.Node) bool { return slices.Contains(n.AllIPs(), to.Addr()) })
	}
}
