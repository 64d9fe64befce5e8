package enforce

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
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
	// delayPerWaitingRound spreads the rounds over the round trip of a slow API server, once more than burstRounds are
	// waiting. At maxWaitingRounds, further changes stay queued, where each object has only its latest one.
	delayPerWaitingRound = 250 * time.Millisecond
	maxWaitingRounds     = 20

	firstQueryRetryDelay = 200 * time.Millisecond
	maxQueryRetryDelay   = 2 * time.Second
)

// run processes the deferred label changes until ctx is done. Each round queries the API server to confirm that the
// watches have caught up. A token bucket limits the rate of queries, including retries. Changes that are deferred while
// it is empty are handled together in the next round.
func (b *labelBarrier) run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	var refilled time.Time // when the bucket is full again
	deferred := b.changeDeferred.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-deferred:
		}
		b.releaseRounds()
		changes := b.startRound()
		queries, rounds := b.takeDueQueries()
		if len(queries) == 0 {
			continue
		}
		for name, q := range queries {
			running.Go(func() { b.runQuery(ctx, name, q, rounds) })
		}
		nodes := b.nodeCount()
		if time.Now().Before(refilled) { // a single round after a quiet period does not need its share
			b.share.estimate(changes, nodes)
		}
		cost := roundCost(len(queries), b.share.takeCompetingNodes(changes, nodes))
		refilled = time.Now().Add(max(time.Until(refilled), 0) + cost)
		pause := time.Until(refilled) - (burstRounds-1)*roundCost(queriesPerRound, nodes)
		task.Sleep(ctx, max(pause, time.Duration(len(rounds)-burstRounds)*delayPerWaitingRound))
	}
}

// roundCost returns the time in which the token bucket regains what a round takes from it.
//
// All nodes compete for changed labels, and for new pods that each have other labels. In a rollout, only the nodes
// whose policies name the new pods as peers compete. If few of the cluster's new pods concern a node, it waits longer,
// up to the delay of a change that all nodes check. A policy counts as naming every pod if it denies pods by selector,
// or has an egress rule with a named port for IP ranges or all peers.
func roundCost(queries, competingNodes int) time.Duration {
	return max(time.Duration(queries)*delayPerQuery, time.Duration(competingNodes)*delayPerNode)
}

// queryRound holds changes that are applied together, once the round's queries have succeeded and all earlier rounds
// have been applied. A relabeled server could otherwise admit a client whose own, earlier change is still waiting.
type queryRound struct {
	started time.Time
	changes map[objectKey]deferredChange
	queries querySet // those that have not succeeded yet
	err     error    // of the last failed query
}

// querySet holds queries by a name that is equal for equivalent ones.
type querySet map[string]*catchUpQuery

type catchUpQuery struct {
	catchUp func(context.Context) error
	running bool // an attempt, or the delay after a failed one, has not ended
	backoff task.Backoff
}

func (s querySet) add(name string, catchUp func(context.Context) error) {
	s[name] = &catchUpQuery{catchUp: catchUp, backoff: task.Backoff{Initial: firstQueryRetryDelay, Max: maxQueryRetryDelay}}
}

// planQueries determines the queries that the deferred changes must wait for. If they involve many namespaces, it uses
// one cluster-wide query, which is cheaper than one query per namespace.
func (b *labelBarrier) planQueries(changes map[objectKey]deferredChange) querySet {
	s, queries := b.sources, querySet{}
	queries.add("cluster network policies", s.ClusterPolicies.CatchUpAll)
	policies, namespaces := map[string]bool{}, map[string]bool{}
	for k, c := range changes {
		if c.namespace == nil {
			namespaces[k.Namespace] = true
		}
		for _, n := range c.mustSync.Namespaces {
			policies[n] = true
		}
		if c.mustSync.EgressGateways && b.egressGateways != nil {
			queries.add("egress gateways", b.egressGateways.CatchUpAll)
		}
	}
	if len(namespaces) > maxPerNamespaceQueries {
		queries.add("namespaces", s.Namespaces.CatchUpNamespaces)
		clear(namespaces)
	}
	for n := range namespaces {
		queries.add("namespace "+n, func(ctx context.Context) error { return s.Namespaces.CatchUpNamespace(ctx, n) })
	}
	if len(policies) > maxPerNamespaceQueries && len(policies) > b.enforcer.Status().Counts.Policies/policiesPerQuery {
		queries.add("network policies", s.Policies.CatchUpAll)
		// A starting pod still needs the query for its own namespace, which may have been recreated. A check that
		// involves a terminating namespace also asks for that namespace, which can take two further round trips.
		maps.DeleteFunc(policies, func(n string, _ bool) bool {
			_, starting := changes[keyOfNamespace(podStartKey, n)]
			return !starting
		})
	}
	for n := range policies {
		queries.add("network policies of "+n, func(ctx context.Context) error { return s.Policies.CatchUpIn(ctx, n) })
	}
	return queries
}

// takeDueQueries returns the queries to start, and the rounds that their results will count for. If several rounds need
// the same query, it returns the newest round's.
func (b *labelBarrier) takeDueQueries() (querySet, []*queryRound) {
	b.mu.Lock()
	defer b.mu.Unlock()
	newest := querySet{}
	for _, round := range b.rounds {
		maps.Copy(newest, round.queries)
	}
	maps.DeleteFunc(newest, func(_ string, q *catchUpQuery) bool { return q.running })
	for _, q := range newest {
		q.running = true
	}
	return newest, slices.Clone(b.rounds)
}

// runQuery makes one attempt at a query. It has no timeout, because a late answer is as good as a prompt one.
func (b *labelBarrier) runQuery(ctx context.Context, name string, q *catchUpQuery, rounds []*queryRound) {
	err := q.catchUp(ctx)
	b.recordResult(name, rounds, err)
	b.releaseRounds()
	if err == nil {
		return
	}
	task.Sleep(ctx, q.backoff.Next())
	b.mu.Lock()
	defer b.mu.Unlock()
	q.running = false
	b.changeDeferred.Notify()
}

// recordResult stores the result of a query in rounds.
func (b *labelBarrier) recordResult(name string, rounds []*queryRound, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, round := range rounds {
		if err == nil {
			delete(round.queries, name)
		} else if round.queries[name] != nil {
			round.err = err
		}
	}
}

// releaseRounds lets the enforcer apply the rounds that no longer wait. It chooses them now, because the policies of a
// round that is confirmed later may be queued behind this update.
func (b *labelBarrier) releaseRounds() {
	var last *queryRound
	b.mu.Lock()
	for _, round := range b.rounds {
		if round.isWaiting() {
			break
		}
		last = round
	}
	b.mu.Unlock()
	if last != nil {
		b.enforcer.Update(func(r *compile.Compiler) { b.applyRounds(last, r) })
	}
}

func (r *queryRound) isWaiting() bool { return len(r.queries) > 0 && len(r.changes) > 0 }

// completeStartup lets the enforcer start writing once all watches have caught up with the API server. Until then, the
// table found at startup stays in place. The wait is needed because the watches take their initial lists at different
// moments, so a starting agent could combine current pods with older policies.
func (b *labelBarrier) completeStartup(ctx context.Context) error {
	b.enforcer.Update(func(*compile.Compiler) { b.enable() })
	queries := map[string]func(context.Context) error{
		"network policies":         b.sources.Policies.CatchUpAll,
		"cluster network policies": b.sources.ClusterPolicies.CatchUpAll,
		"namespaces":               b.sources.Namespaces.CatchUpNamespaces,
	}
	if b.egressGateways != nil {
		queries["egress gateways"] = b.egressGateways.CatchUpAll
	}
	var running errgroup.Group
	for name, catchUp := range queries {
		running.Go(func() error {
			_, err := task.Retry(ctx, b.log, name, func() (struct{}, error) { return struct{}{}, catchUp(ctx) })
			return err
		})
	}
	err := running.Wait()
	if err == nil {
		b.enforcer.Update(func(r *compile.Compiler) {
			for namespace := range b.terminating {
				r.KeepIsolation(namespace, b.enforcer.startupRuleset)
			}
		})
		b.enforcer.MarkSynced()
	}
	return task.IgnoreCanceled(ctx, err)
}
