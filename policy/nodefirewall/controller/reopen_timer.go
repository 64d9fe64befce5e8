package controller

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/internal/task/overlap"
)

const (
	// renewalsPerTimeout is the number of renewals within one ReopenAfter. With four, the timer survives an outage of
	// three quarters of its duration.
	renewalsPerTimeout = 4
	minCheckTimeout    = 10 * time.Second
	checkRetryDelay    = 5 * time.Second
	// intervalWithoutTimer is the time between unanswered checks while the agent has no timer to renew.
	intervalWithoutTimer = 15 * time.Second
)

// renewalState is the outcome of the checks that the management restriction depends on.
type renewalState struct {
	until time.Time // when the reopen timer may expire; zero before the first successful check
	err   error     // of the last check
	// recovering is true after the first successful check that follows an expiry.
	recovering bool
	// missingNodes names the nodes that have not been live since the last check. unresponsiveNodes names the nodes that
	// were not live at any time between the last two checks.
	missingNodes, unresponsiveNodes []string
}

// RenewReopenTimer checks the API server regularly while the management ports are restricted, until ctx is canceled.
func (c *Controller) RenewReopenTimer(ctx context.Context) error {
	for changed := c.StatusChanged.Subscribe(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		if c.needsReopenTimer() {
			c.renewWhileNeeded(ctx, changed)
			c.setRenewal(renewalState{})
		}
	}
}

func (c *Controller) needsReopenTimer() bool {
	s, _ := c.state()
	return s.needsReopenTimer(time.Now())
}

func (c *Controller) renewWhileNeeded(ctx context.Context, changed <-chan struct{}) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error)
	go c.keepChecking(ctx, results)
	for ctx.Err() == nil && c.needsReopenTimer() {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.LiveNodesChanged:
			c.forgetReturnedNodes()
		case err := <-results:
			c.setRenewal(c.renewalAfterCheck(err))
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
	if _, r := c.state(); len(r.missingNodes) > 0 {
		live := c.LiveNodes()
		r.missingNodes = slices.DeleteFunc(slices.Clone(r.missingNodes), func(name string) bool { return slices.Contains(live, name) })
		c.setRenewal(r)
	}
}

// keepChecking sends the results of CheckAPIServer until ctx is canceled. A slow API server can still deliver a
// correction, so a late answer counts.
func (c *Controller) keepChecking(ctx context.Context, results chan<- error) {
	period := c.ReopenAfter / renewalsPerTimeout
	schedule := overlap.Schedule{MaxInterval: c.unansweredCheckInterval, Backoff: task.Backoff{Initial: checkRetryDelay, Max: checkRetryDelay}}
	check := func(ctx context.Context) (struct{}, error) {
		ctx, cancel := context.WithTimeout(ctx, max(minCheckTimeout, period))
		defer cancel()
		return struct{}{}, c.CheckAPIServer(ctx)
	}
	for ctx.Err() == nil {
		overlap.Repeat(ctx, schedule, check, func(_ struct{}, err error) bool {
			select {
			case results <- err:
			case <-ctx.Done():
			}
			return err == nil
		})
		task.Sleep(ctx, period)
	}
}

// unansweredCheckInterval returns how long a pending check delays the next one. Each check costs a slow API server a
// TLS handshake, so checks are frequent only near the timer's expiry.
func (c *Controller) unansweredCheckInterval() time.Duration {
	_, r := c.state()
	if remaining := time.Until(r.until); remaining > 0 {
		return max(checkRetryDelay, remaining/8)
	}
	return intervalWithoutTimer
}

func (c *Controller) renewalAfterCheck(err error) renewalState {
	_, before := c.state()
	if err != nil {
		if before.err == nil {
			c.Log.Warn("failed to reach the API server over a new connection; the management ports open unless it recovers", "error", err)
		}
		before.err, before.recovering = err, false
		return before
	}
	r := renewalState{until: time.Now().Add(c.ReopenAfter)}
	if expired := !before.until.IsZero() && time.Now().After(before.until); expired && !before.recovering {
		// An expired reopen timer is renewed only by the second successful check. If the restriction itself cut off the API
		// server, the first check succeeded only because the ports had opened. Closing the ports at once would leave
		// the operator no time to correct the restriction.
		r.until, r.recovering = before.until, true
	}
	live := c.LiveNodes()
	for _, n := range c.Nodes(nil) {
		if slices.Contains(live, n.Name) {
			continue
		}
		if r.missingNodes = append(r.missingNodes, n.Name); slices.Contains(before.missingNodes, n.Name) {
			r.unresponsiveNodes = append(r.unresponsiveNodes, n.Name)
		}
	}
	return r
}
