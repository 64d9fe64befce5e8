package why

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
)

// caveats are sentences about the policies that decide an end, where these are enforced for a time only, or not as they are written.
func (c *course) caveats(f policy.Flow, d policy.Decision) (notes []string) {
	subject := f.Destination
	if d.Direction == policy.Egress {
		subject = f.Source
	}
	names := append(c.world.Isolating(subject, d.Direction), d.Policy)
	for _, p := range c.world.Policies {
		if !p.Term.Until.IsZero() && slices.Contains(names, p.Key()) {
			notes = append(notes, p.Key().String()+" is enforced until "+p.Term.Until.Format(time.RFC3339))
		}
		if why := c.refused[p.Key()]; why != "" && slices.Contains(names, p.Key()) {
			notes = append(notes, p.Key().String()+" is not enforced as written: "+why)
		}
	}
	return notes
}
