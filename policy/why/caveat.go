package why

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
)

// policyCaveats returns warnings about the policies that contributed to decision d: one for each policy that expires,
// and one for each policy that is invalid and so not enforced as written.
func (c *connectionPath) policyCaveats(f policy.Flow, d policy.Decision) (notes []string) {
	subject := f.Destination
	if d.Direction == policy.Egress {
		subject = f.Source
	}
	names := append(c.cluster.IsolatingPolicies(subject, d.Direction), d.Policy)
	for _, p := range c.cluster.Policies {
		if !p.Window.Until.IsZero() && slices.Contains(names, p.Key()) {
			notes = append(notes, p.Key().String()+" is enforced until "+p.Window.Until.Format(time.RFC3339))
		}
		if why := c.invalidPolicies[p.Key()]; why != "" && slices.Contains(names, p.Key()) {
			notes = append(notes, p.Key().String()+" is not enforced as written: "+why)
		}
	}
	return notes
}
