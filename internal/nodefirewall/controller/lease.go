package controller

import (
	"context"
	"slices"
	"time"
)

const (
	// renewalsPerLease is the number of renewals within one LeaseDuration. With four, a lease survives an outage of
	// three quarters of its duration.
	renewalsPerLease = 4
	minCheckTimeout  = 10 * time.Second
	checkRetryDelay  = 5 * time.Second
)

// renewalState is the outcome of the checks that the management restriction depends on.
type renewalState struct {
	until time.Time // when the lease may expire; zero before the first successful check
	err   error     // of the last check
	// recovering is true after the first successful check that follows an expiry.
	recovering bool
	// missing names the nodes that have not been live since the last check. unresponsive names the nodes that were not
	// live at any time between the last two checks.
	missing, unresponsive []string
}

// RenewLease checks the API server regularly while the management ports are restricted, until ctx is canceled.
func (c *Controller) RenewLease(ctx context.Context) error {
	var due <-chan time.Time
	for changed := c.StatusChanged.Subscribe(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-c.LiveNodesChanged:
			c.forgetReturnedNodes()
		case <-due:
			due = nil
		}
		switch s, _ := c.state(); {
		case !s.needsLease(time.Now()):
			due = nil
			c.setRenewal(renewalState{})
		case due == nil:
			r := c.check(ctx)
			if due = time.After(c.LeaseDuration / renewalsPerLease); r.err != nil {
				due = time.After(checkRetryDelay)
			}
			c.setRenewal(r)
			c.InputChanged.Notify()
		}
	}
}

func (c *Controller) setRenewal(r renewalState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.renewal = r
}

// forgetReturnedNodes removes the live nodes from the missing ones. Two short outages would otherwise count as one long
// outage, which opens the API server's ports. An unresponsive node stays so until the next check, which leaves it time
// to announce and prove its addresses.
func (c *Controller) forgetReturnedNodes() {
	if _, r := c.state(); len(r.missing) > 0 {
		live := c.LiveNodes()
		r.missing = slices.DeleteFunc(slices.Clone(r.missing), func(name string) bool { return slices.Contains(live, name) })
		c.setRenewal(r)
	}
}

// askAPIServer returns the result of CheckAPIServer, and follows the live nodes meanwhile. A slow API server can still
// deliver a correction, so a late answer counts.
func (c *Controller) askAPIServer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, max(minCheckTimeout, c.LeaseDuration/renewalsPerLease))
	defer cancel()
	answer := make(chan error)
	go func() { answer <- c.CheckAPIServer(ctx) }()
	for {
		select {
		case err := <-answer:
			return err
		case <-c.LiveNodesChanged:
			c.forgetReturnedNodes()
		}
	}
}

func (c *Controller) check(ctx context.Context) renewalState {
	err := c.askAPIServer(ctx)
	_, before := c.state()
	if err != nil {
		if before.err == nil {
			c.Log.Warn("failed to reach the API server over a new connection; the management ports open unless it recovers", "error", err)
		}
		before.err, before.recovering = err, false
		return before
	}
	r := renewalState{until: time.Now().Add(c.LeaseDuration)}
	if expired := !before.until.IsZero() && time.Now().After(before.until); expired && !before.recovering {
		// An expired lease is renewed only by the second successful check. If the restriction itself cut off the API
		// server, the first check succeeded only because the ports had opened. Closing the ports at once would leave
		// the operator no time to correct the restriction.
		r.until, r.recovering = before.until, true
	}
	live := c.LiveNodes()
	for _, n := range c.Nodes(nil) {
		if slices.Contains(live, n.Name) {
			continue
		}
		if r.missing = append(r.missing, n.Name); slices.Contains(before.missing, n.Name) {
			r.unresponsive = append(r.unresponsive, n.Name)
		}
	}
	return r
}
