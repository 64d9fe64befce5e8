package policy

import (
	"slices"

	"github.com/kithnet/kith/identity"
)

// DecideWithPending is like Decide, but also denies what the pending labels of pods and namespaces deny. A node
// enforces this verdict while label changes wait for the API server, so that a change revokes access before it grants
// any.
func DecideWithPending(c Cluster, f Flow) Verdict {
	if !c.hasPending() {
		return Decide(c, f)
	}
	egress := Decide(c.WithDecidingLabels(f, Egress), f).Egress
	ingress := Decide(c.WithDecidingLabels(f, Ingress), f).Ingress
	return Verdict{Allowed: egress.Allowed && ingress.Allowed, Egress: egress, Ingress: ingress}
}

// WithDecidingLabels returns the version of c that explains the result of DecideWithPending in one direction. That is
// the version with the newest labels if they deny the flow, and c otherwise.
func (c Cluster) WithDecidingLabels(f Flow, d Direction) Cluster {
	if !c.hasPending() {
		return c
	}
	newest := c.withNewestLabels()
	v := Decide(newest, f)
	decided := v.Ingress
	if d == Egress {
		decided = v.Egress
	}
	if decided.Allowed {
		return c
	}
	return newest
}

func (c Cluster) hasPending() bool {
	return slices.ContainsFunc(c.Pods, func(p identity.Pod) bool { return p.PendingLabels != nil }) ||
		slices.ContainsFunc(c.Namespaces, func(n identity.Namespace) bool { return n.PendingLabels != nil })
}

func (c Cluster) withNewestLabels() Cluster {
	c.Pods, c.Namespaces = slices.Clone(c.Pods), slices.Clone(c.Namespaces)
	for i, p := range c.Pods {
		if p.PendingLabels != nil {
			c.Pods[i].Labels, c.Pods[i].PendingLabels = p.PendingLabels.Map(), nil
		}
	}
	for i, n := range c.Namespaces {
		if n.PendingLabels != nil {
			c.Namespaces[i].Labels, c.Namespaces[i].PendingLabels = n.PendingLabels.Map(), nil
		}
	}
	return c
}
