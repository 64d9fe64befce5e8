package enforce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/task"
)

// PolicySource is the watch of NetworkPolicies. Each method returns once the enforcer has received everything that the
// API server had at the time of the call.
type PolicySource interface {
	CatchUpIn(ctx context.Context, namespace string) error
	CatchUpAll(context.Context) error
}

// ClusterPolicySource is the watch of ClusterNetworkPolicies. CatchUpAll returns once the enforcer has received
// everything that the API server had at the time of the call.
type ClusterPolicySource interface {
	CatchUpAll(context.Context) error
}

// NamespaceSource is the watch of Namespaces. Each method returns once the enforcer has received everything that the
// API server had at the time of the call.
type NamespaceSource interface {
	CatchUpNamespace(ctx context.Context, name string) error
	CatchUpNamespaces(context.Context) error
}

// Sources are the watches that must catch up before a deferred label change is applied.
type Sources struct {
	Policies        PolicySource
	ClusterPolicies ClusterPolicySource
	Namespaces      NamespaceSource
}

const (
	// maxLabelDelay limits how long a label change waits for the policy watches to catch up. A healthy API server
	// responds well within this time. Once it has passed, the change is applied under the policies known so far.
	maxLabelDelay = 5 * time.Second
	// startupCatchUpTimeout is the timeout for each attempt, at startup, to wait until the watches have caught up.
	startupCatchUpTimeout = 30 * time.Second
	// maxPerNamespaceQueries is the most namespaces that are queried individually. For more namespaces, one
	// cluster-wide query is used instead, unless it would list more than policiesPerQuery policies for each of them.
	maxPerNamespaceQueries = 8
	// policiesPerQuery is the number of listed policies that cost the API server about as much as one request.
	policiesPerQuery = 100
	// delayPerQuery and delayPerNode set the cost of a round of queries, which is proportional to the number of
	// queries or of competing nodes. On average, a node thus sends at most 20 queries per second, and the nodes that
	// compete with each other start at most 500 rounds per second.
	delayPerQuery = 50 * time.Millisecond
	delayPerNode  = 2 * time.Millisecond
	// burstRounds is the number of rounds that may start without a pause after a quiet period, if each has
	// queriesPerRound queries and competes with all nodes.
	burstRounds     = 5
	queriesPerRound = 3
	queryRetryDelay = 200 * time.Millisecond
)

// run processes the deferred label changes until ctx is done. Each round queries the API server to confirm that the
// watches have caught up. A token bucket limits the rate of rounds, and changes that are deferred while it is empty are
// handled together in the next round.
func (b *labelBarrier) run(ctx context.Context) error {
	var running errgroup.Group
	var refilled time.Time // when the bucket is full again
	deferred := b.changeDeferred.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return running.Wait()
		case <-deferred:
		}
		changes := b.takeQueued()
		round := b.planRound(changes)
		if len(round.groups) == 0 {
			continue
		}
		for _, g := range round.groups {
			running.Go(func() error { b.awaitAndRelease(ctx, g); return nil })
		}
		nodes := b.nodeCount()
		if time.Now().Before(refilled) { // a single round after a quiet period does not need its share
			b.share.estimate(changes, nodes)
		}
		cost := roundCost(len(round.queries), b.share.takeCompetingNodes(changes, nodes))
		refilled = time.Now().Add(max(time.Until(refilled), 0) + cost)
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(refilled) - (burstRounds-1)*roundCost(queriesPerRound, nodes)):
		}
	}
}

// roundCost returns the time in which the token bucket regains what a round takes from it.
func roundCost(queries, competingNodes int) time.Duration {
	return max(time.Duration(queries)*delayPerQuery, time.Duration(competingNodes)*delayPerNode)
}

// queryRound is one round of queries that confirm that the watches have caught up with the API server. Each query runs
// once, however many changes wait for it.
type queryRound struct {
	groups  map[string]*changeGroup
	queries map[string]*catchUpQuery
}

// changeGroup lists the objects whose deferred changes wait for the same queries.
type changeGroup struct {
	keys    []objectKey
	queries []*catchUpQuery
}

type catchUpQuery struct {
	catchUp func(context.Context) error
	once    sync.Once
	err     error
}

// planRound determines the queries that the deferred changes must wait for. If they involve many namespaces, it uses
// one cluster-wide query, which is cheaper than one query per namespace.
func (b *labelBarrier) planRound(changes map[objectKey]deferredChange) *queryRound {
	r := &queryRound{groups: map[string]*changeGroup{}, queries: map[string]*catchUpQuery{}}
	policies, namespaces := map[string]bool{}, map[string]bool{}
	for k, c := range changes {
		namespaces[k.Namespace] = true
		for _, n := range c.mustSync.Namespaces {
			policies[n] = true
		}
	}
	for k, c := range changes {
		needs := []string{r.addQuery("cluster network policies", b.sources.ClusterPolicies.CatchUpAll)}
		if c.namespace == nil {
			needs = append(needs, b.addNamespaceQuery(r, k.Namespace, namespaces))
		}
		if c.mustSync.EgressGateways && b.egressGateways != nil {
			needs = append(needs, r.addQuery("egress gateways", b.egressGateways.CatchUpAll))
		}
		for _, n := range c.mustSync.Namespaces {
			needs = append(needs, b.addPolicyQuery(r, n, policies))
		}
		r.addChange(k, needs)
	}
	return r
}

func (b *labelBarrier) addNamespaceQuery(r *queryRound, name string, allNamespaces map[string]bool) string {
	if len(allNamespaces) > maxPerNamespaceQueries {
		return r.addQuery("namespaces", b.sources.Namespaces.CatchUpNamespaces)
	}
	return r.addQuery("namespace "+name, func(ctx context.Context) error { return b.sources.Namespaces.CatchUpNamespace(ctx, name) })
}

func (b *labelBarrier) addPolicyQuery(r *queryRound, namespace string, allNamespaces map[string]bool) string {
	if len(allNamespaces) > max(maxPerNamespaceQueries, b.enforcer.Enforcement().Counts.Policies/policiesPerQuery) {
		return r.addQuery("network policies", b.sources.Policies.CatchUpAll)
	}
	return r.addQuery("network policies of "+namespace, func(ctx context.Context) error { return b.sources.Policies.CatchUpIn(ctx, namespace) })
}

// addQuery adds a query unless the round already has one of that name, and returns the name.
func (r *queryRound) addQuery(name string, ask func(context.Context) error) string {
	if r.queries[name] == nil {
		r.queries[name] = &catchUpQuery{catchUp: ask}
	}
	return name
}

// addChange puts an object into the group that waits for the named queries.
func (r *queryRound) addChange(k objectKey, needs []string) {
	slices.Sort(needs)
	needs = slices.Compact(needs)
	key := strings.Join(needs, "\n")
	if r.groups[key] == nil {
		r.groups[key] = &changeGroup{}
		for _, name := range needs {
			r.groups[key].queries = append(r.groups[key].queries, r.queries[name])
		}
	}
	r.groups[key].keys = append(r.groups[key].keys, k)
}

// awaitAndRelease applies a group's deferred changes once all of the group's queries have succeeded. After
// maxLabelDelay it applies them anyway, so that an agent without an API server still enforces the labels that it knows.
// Groups are independent of each other.
func (b *labelBarrier) awaitAndRelease(ctx context.Context, g *changeGroup) {
	queryCtx, cancel := context.WithTimeout(ctx, maxLabelDelay)
	defer cancel()
	var answers errgroup.Group
	for _, q := range g.queries {
		answers.Go(func() error { return q.wait(queryCtx) })
	}
	err := answers.Wait()
	if ctx.Err() != nil {
		return
	}
	b.recordQueryResult(len(g.keys), err)
	b.enforcer.Update(func(r *compile.Compiler) { b.applyDeferred(g.keys, r) })
}

// wait retries the query until it succeeds or ctx is done. All groups that need the query share the first caller's
// result.
func (q *catchUpQuery) wait(ctx context.Context) error {
	q.once.Do(func() {
		for {
			q.err = q.catchUp(ctx)
			if q.err == nil {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(queryRetryDelay):
			}
		}
	})
	return q.err
}

// recordQueryResult stores the error of a group's queries for Problems, and logs when failures start and stop.
func (b *labelBarrier) recordQueryResult(changes int, err error) {
	b.mu.Lock()
	before := b.lastQueryError
	b.lastQueryError = ""
	if err != nil {
		b.lastQueryError = err.Error()
	}
	b.mu.Unlock()
	switch {
	case err != nil && before == "":
		b.log.Warn("applying label changes without confirmation that earlier policies have arrived", "changes", changes, "after", maxLabelDelay, "error", err)
	case err == nil && before != "":
		b.log.Info("label changes are ordered after earlier policies again")
	}
}

// completeStartup lets the enforcer start writing once all watches have caught up with the API server. Until then, the
// table found at startup stays in place. The wait is needed because the watches take their initial lists at different
// moments, so one list may lack objects that were created before another list. If the API server responds but a watch
// still lags after startupCatchUpTimeout, startup proceeds anyway.
func (b *labelBarrier) completeStartup(ctx context.Context) error {
	b.enforcer.Update(func(*compile.Compiler) { b.enable() })
	_, err := task.Retry(ctx, b.log, "all policies", func() (struct{}, error) {
		err := b.catchUpAll(ctx)
		if errors.Is(err, policy.ErrBehind) && ctx.Err() == nil {
			b.log.Warn("applying policies without confirmation that the watches are up to date", "after", startupCatchUpTimeout, "error", err)
			err = nil
		}
		return struct{}{}, err
	})
	if err == nil {
		b.enforcer.Complete()
	}
	return task.IgnoreCanceled(ctx, err)
}

// catchUpAll returns once the enforcer has received all policies, namespaces and EgressGateways that the API server
// has, so that a starting agent does not combine current pods with older policies.
func (b *labelBarrier) catchUpAll(ctx context.Context) error {
	s := b.sources
	ctx, cancel := context.WithTimeout(ctx, startupCatchUpTimeout)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Policies.CatchUpAll(ctx) })
	g.Go(func() error { return s.ClusterPolicies.CatchUpAll(ctx) })
	g.Go(func() error { return s.Namespaces.CatchUpNamespaces(ctx) })
	if b.egressGateways != nil {
		g.Go(func() error { return b.egressGateways.CatchUpAll(ctx) })
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("catch up with the API server: %w", err)
	}
	return nil
}
