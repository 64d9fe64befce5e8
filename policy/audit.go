package policy

import (
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
)

// Mode specifies whether a policy is enforced or only audited.
type Mode uint8

// The policy modes. A policy in Audit mode is evaluated and reported, but does not affect traffic.
const (
	// no mode annotation is set: a NetworkPolicy inherits its Namespace's mode, and the default is Enforce
	ModeUnset Mode = iota
	Enforce
	Audit
)

// ParseMode parses the value of the identity.ModeKey annotation. For an unrecognized value it returns Enforce and
// false.
func ParseMode(text string) (m Mode, known bool) {
	switch text {
	case "audit":
		return Audit, true
	case "enforce":
		return Enforce, true
	}
	return Enforce, false
}

// IsAuditMode reports whether text, the value of a Namespace's mode annotation, puts its NetworkPolicies in audit mode.
func IsAuditMode(text string) bool {
	m, _ := ParseMode(text)
	return m == Audit
}

// InAudit reports whether p is in audit mode. namespace is the value of the mode annotation on p's Namespace. The
// Namespace's mode applies only to NetworkPolicies, so that the owner of a namespace cannot disable a
// ClusterNetworkPolicy.
func (p Policy) InAudit(namespace string) bool {
	return p.Mode == Audit || p.Mode == ModeUnset && p.Tier == NetworkPolicy && IsAuditMode(namespace)
}

// WithoutTenantAudit returns a NetworkPolicy that is enforced regardless of its own annotations and its Namespace's,
// and reports whether it had audit mode or an enforcement window of its own. It returns a ClusterNetworkPolicy
// unchanged.
func (p Policy) WithoutTenantAudit() (enforced Policy, overridden bool) {
	if p.Tier == NetworkPolicy {
		overridden = p.Mode == Audit || p.Window != EnforcementWindow{}
		p.Mode, p.Window = Enforce, EnforcementWindow{}
	}
	return p, overridden
}

// SeparateUnenforced separates the unenforced policies from the enforced ones. It returns a copy of c in which Audited
// holds the policies that are in audit mode or outside their enforcement window at time now, and Policies holds the
// rest. It also applies [LimitDomains], so that both lists have the rules that the agents use.
func (c Cluster) SeparateUnenforced(now time.Time) Cluster {
	all := LimitDomains(slices.Concat(c.Policies, c.Audited))
	c.Policies, c.Audited = nil, nil
	for _, p := range all {
		if c.IgnoreTenantAudit {
			p, _ = p.WithoutTenantAudit()
		}
		i := slices.IndexFunc(c.Namespaces, func(n identity.Namespace) bool { return n.Name == p.Namespace })
		if i >= 0 && p.InAudit(c.Namespaces[i].Mode) || i < 0 && p.InAudit("") || !p.Window.Contains(now) {
			c.Audited = append(c.Audited, p)
			continue
		}
		c.Policies = append(c.Policies, p)
	}
	return c
}

// AllEnforced returns the cluster as it would be if the policies in audit mode were enforced.
func (c Cluster) AllEnforced() Cluster {
	c.Policies, c.Audited = slices.Concat(c.Policies, c.Audited), nil
	return c
}

// DecideAsIfEnforced re-evaluates f as if the audited policies were enforced too. The parameter now is the decision
// that the enforced policies alone make for one direction. DecideAsIfEnforced returns the hypothetical decision for the
// same direction, and reports whether its verdict differs.
func (c Cluster) DecideAsIfEnforced(f Flow, now Decision) (would Decision, differs bool) {
	if len(c.Audited) == 0 {
		return now, false
	}
	v := Decide(c.AllEnforced(), f)
	would = v.Ingress
	if now.Direction == Egress {
		would = v.Egress
	}
	return would, would.Allowed != now.Allowed
}
