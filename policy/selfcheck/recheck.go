package selfcheck

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

const (
	// recheckInterval is how often wrong rules are checked again, to notice that they have been corrected.
	recheckInterval = 5 * time.Second
	// recurrenceWindow is how long a wrong verdict from correct rules counts as ongoing. Only traffic reveals that fault,
	// so the checker cannot confirm its end.
	recurrenceWindow = 5 * time.Minute
)

// mismatch is a stored disagreement between the kernel and the policies.
type mismatch struct {
	agentapi.Disagreement
	flow policy.Flow
	// rulesWrong is true if the kernel's rules gave the flow the wrong verdict at the last check.
	rulesWrong bool
}

func (m mismatch) isOngoing() bool {
	return m.rulesWrong || m.RulesAgree && time.Since(m.Last) <= recurrenceWindow
}

func (c *Checker) flowsWithWrongRules() (flows []policy.Flow) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.mismatches {
		if m.rulesWrong {
			flows = append(flows, m.flow)
		}
	}
	return flows
}

// recheckWrongRules ends the mismatches whose rules have been corrected, and resyncs the table if any remain.
func (c *Checker) recheckWrongRules(ctx context.Context) {
	flows := c.flowsWithWrongRules()
	s, ok := c.simulate(ctx, flows)
	if !ok {
		return
	}
	var wrong []policy.Flow
	for i, f := range flows {
		if _, result := compareWithPolicies(c.Node, f, s.subsets[i], s.traces[i]); result == resultMismatch {
			wrong = append(wrong, f)
		}
	}
	c.mu.Lock()
	for i, m := range c.mismatches {
		c.mismatches[i].rulesWrong = m.rulesWrong && slices.Contains(wrong, m.flow)
	}
	c.mu.Unlock()
	if len(wrong) > 0 {
		c.resyncTable(ctx)
	}
}
