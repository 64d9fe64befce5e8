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
	// maxLabelDelay limits how long a label change is deferred. A working API server responds sooner. After this time,
	// the change is applied under the policies known so far.
	orderLimit = 5 * time.Second
	// startupCatchUpTimeout limits one attempt of a starting agent to wait for the watches to catch up.
	startLimit = 30 * time.Second
	// maxPerNamespaceQueries is the number of namespaces above which one cluster-wide query replaces the per-namespace
	// ones.
	severalSpaces = 8
	// delayPerQuery and delayPerNode rate-limit the queries: a node sends at most 20 per second, and all nodes together
	// start at most 500 rounds per second.
	perQuestion = 50 * time.Millisecond
	perNode     = 2 * time.Millisecond
	askRetry    = 200 * time.Millisecond
)

// run starts rounds of catch-up queries for the deferred changes until ctx is done. All changes deferred during the
// delay after one round are handled together in the next.
func (o *order) run(ctx context.Context) error {
	var asking errgroup.Group
	came := o.came.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return asking.Wait()
		case <-came:
		}
		now := o.newInquiry(o.ask())
		for _, g := range now.groups {
			asking.Go(func() error { o.settle(ctx, g); return nil })
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(time.Duration(len(now.questions))*perQuestion, time.Duration(o.nodes())*perNode)):
		}
	}
}

// queryRound is one round of catch-up queries. Each query runs once, however many changes wait for it.
type inquiry struct {
	groups    map[string]*group
	questions map[string]*question
}

// changeGroup lists the objects whose deferred changes wait for the same queries.
type group struct {
	keys  []labelled
	needs []*question
}

type question struct {
	ask    func(context.Context) error
	once   sync.Once
	answer error
}

// planRound determines the queries that the changes must wait for. For many namespaces it uses one cluster-wide query,
// which is cheaper.
func (o *order) newInquiry(changes map[labelled]heldChange) *inquiry {
	r := &inquiry{groups: map[string]*group{}, questions: map[string]*question{}}
	policies, spaces := map[string]bool{}, map[string]bool{}
	for k, c := range changes {
		spaces[k.Namespace] = true
		for _, n := range c.stake.Namespaces {
			policies[n] = true
		}
	}
	for k, c := range changes {
		needs := []string{r.question("cluster network policies", o.sources.ClusterPolicies.CatchUpAll)}
		if c.namespace == nil {
			needs = append(needs, o.aboutNamespace(r, k.Namespace, spaces))
		}
		for _, n := range c.stake.Namespaces {
			needs = append(needs, o.aboutPolicies(r, n, policies))
		}
		r.wait(k, needs)
	}
	return r
}

func (o *order) aboutNamespace(r *inquiry, name string, of map[string]bool) string {
	if len(of) > severalSpaces {
		return r.question("namespaces", o.sources.Namespaces.CatchUpNamespaces)
	}
	return r.question("namespace "+name, func(ctx context.Context) error { return o.sources.Namespaces.CatchUpNamespace(ctx, name) })
}

func (o *order) aboutPolicies(r *inquiry, namespace string, of map[string]bool) string {
	if len(of) > severalSpaces {
		return r.question("network policies", o.sources.Policies.CatchUpAll)
	}
	return r.question("network policies of "+namespace, func(ctx context.Context) error { return o.sources.Policies.CatchUpIn(ctx, namespace) })
}

// addQuery adds a query unless the round already has one of that name, and returns the name.
func (r *inquiry) question(name string, ask func(context.Context) error) string {
	if r.questions[name] == nil {
		r.questions[name] = &question{ask: ask}
	}
	return name
}

// addChange puts an object into the group that waits for the named queries.
func (r *inquiry) wait(k labelled, needs []string) {
	slices.Sort(needs)
	needs = slices.Compact(needs)
	key := strings.Join(needs, "\n")
	if r.groups[key] == nil {
		r.groups[key] = &group{}
		for _, name := range needs {
			r.groups[key].needs = append(r.groups[key].needs, r.questions[name])
		}
	}
	r.groups[key].keys = append(r.groups[key].keys, k)
}

// awaitAndRelease releases a group's changes when all its queries have succeeded, or after maxLabelDelay: an agent that
// cannot reach the API server enforces what it knows. Other groups do not wait for this one.
func (o *order) settle(ctx context.Context, g *group) {
	all, cancel := context.WithTimeout(ctx, orderLimit)
	defer cancel()
	var answers errgroup.Group
	for _, q := range g.needs {
		answers.Go(func() error { return q.get(all) })
	}
	err := answers.Wait()
	if ctx.Err() != nil {
		return
	}
	o.say(len(g.keys), err)
	o.enforcer.Update(func(r *compile.Compiler) { o.release(g.keys, r) })
}

// wait retries the query until it succeeds or ctx is done. All groups that need the query share the first caller's
// result.
func (q *question) get(ctx context.Context) error {
	q.once.Do(func() {
		for {
			q.answer = q.ask(ctx)
			if q.answer == nil {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(askRetry):
			}
		}
	})
	return q.answer
}

// recordResult stores the error of a group's queries for Problems, and logs when failures start and stop.
func (o *order) say(changes int, err error) {
	o.mu.Lock()
	before := o.doubt
	o.doubt = ""
	if err != nil {
		o.doubt = err.Error()
	}
	o.mu.Unlock()
	switch {
	case err != nil && before == "":
		o.log.Warn("applying label changes without confirmation that earlier policies have arrived", "changes", changes, "after", orderLimit, "error", err)
	case err == nil && before != "":
		o.log.Info("label changes are ordered after earlier policies again")
	}
}

// completeStartup lets the enforcer start writing once all watches have caught up. Their initial lists are from
// different moments, so objects created in between must arrive first; until then the table found at startup stays in
// place. If the API server responds but a watch still lags after startupCatchUpTimeout, it proceeds without that watch.
func (o *order) complete(ctx context.Context) error {
	o.enforcer.Update(func(*compile.Compiler) { o.begin() })
	_, err := task.Retry(ctx, o.log, "all policies", func() (struct{}, error) {
		err := o.sources.catchUp(ctx)
		if errors.Is(err, policy.ErrBehind) && ctx.Err() == nil {
			o.log.Warn("applying policies without confirmation that the watches are up to date", "after", startLimit, "error", err)
			err = nil
		}
		return struct{}{}, err
	})
	if err == nil {
		o.enforcer.Complete()
	}
	return task.IgnoreCanceled(ctx, err)
}

// catchUp returns once the enforcer has received all policies and namespaces that the API server has, so that a
// starting agent does not combine current pods with older policies.
func (s Sources) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Policies.CatchUpAll(ctx) })
	g.Go(func() error { return s.ClusterPolicies.CatchUpAll(ctx) })
	g.Go(func() error { return s.Namespaces.CatchUpNamespaces(ctx) })
	if err := g.Wait(); err != nil {
		return fmt.Errorf("catch up with the API server: %w", err)
	}
	return nil
}
