// Package trace follows one connection through a cluster, for `kith why`.
package trace

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/suggest"
	"github.com/kithnet/kith/policy/why"
)

// ExplainFailure is what `kith why` says of a connection, in one line; empty if it knows of nothing that stops it.
func ExplainFailure(ctx context.Context, k *cluster.Client, from, to string) string {
	namespace, _, _ := strings.Cut(from, "/")
	q, err := Parse(from, to, namespace)
	if err != nil {
		return ""
	}
	r, err := Run(ctx, k, q)
	if err != nil {
		return ""
	}
	for _, s := range r.Stations {
		if s.Verdict == why.Stops {
			if s.Kernel != nil && s.Policy != nil && s.Policy.Allowed {
				s.Says = "the kernel " + does(s.Kernel.DroppedBy)
			}
			return strings.TrimPrefix(s.Node+": "+s.Says, ": ")
		}
	}
	return ""
}

// Parse parses both ends of a connection. Names without a namespace are in the given one.
func Parse(from, to, namespace string) (q why.Question, err error) {
	if q.From, err = why.ParseTarget(from, namespace); err != nil {
		return q, err
	}
	q.To, q.Port, err = why.ParseDestination(to, namespace)
	return q, err
}

// Run plans the path of a connection from the cluster's objects and queries the agents along it.
func Run(ctx context.Context, k *cluster.Client, q why.Question) (r Report, err error) {
	if r.snapshot, err = k.SnapshotWithServices(ctx); err != nil {
		return r, err
	}
	world, err := World(r.snapshot)
	if err != nil {
		return r, err
	}
	for _, t := range []*why.Target{&q.From, &q.To} {
		if err := resolve(ctx, world, t); err != nil {
			return r, err
		}
	}
	if r.journey, err = world.Plan(q); err != nil {
		return r, err
	}
	r.Result = r.journey.Arrive(askAgents(ctx, k, r.journey.Asks()), time.Now())
	return r, nil
}

// Report is what `kith why -o json` prints.
type Report struct {
	why.Result
	Suggested []networkingv1.NetworkPolicy `json:"suggested,omitempty"`

	snapshot cluster.Snapshot
	journey  why.Journey
}

// Suggest fills in Suggested with the policies that would allow the connection.
func (r *Report) Suggest() (err error) {
	r.Suggested, err = Allowing(r.snapshot, r.journey)
	return err
}

// resolve asks this machine's name server, if a target is a domain name.
func resolve(ctx context.Context, world why.World, t *why.Target) error {
	name, ask := world.Domain(*t)
	if !ask {
		return nil
	}
	found, err := new(net.Resolver).LookupNetIP(ctx, "ip", name)
	if err != nil {
		return fmt.Errorf("there is no pod and no Service %s, and no domain: %w", t.Name, err)
	}
	t.Name = name
	for _, a := range found {
		t.Resolved = append(t.Resolved, a.Unmap())
	}
	return nil
}

// Allowing returns the policies that would allow a connection. They are read like those of the cluster, and the specification
// decides again with them, before anybody sees them.
func Allowing(with cluster.Snapshot, j why.Journey) ([]networkingv1.NetworkPolicy, error) {
	suggestions, err := j.Suggest()
	if err != nil || len(suggestions) == 0 {
		return nil, err
	}
	var all []networkingv1.NetworkPolicy
	for _, s := range suggestions {
		p := suggest.ForConnection(s)
		text, err := json.Marshal(p)
		if err != nil {
			return nil, fmt.Errorf("write policy: %w", err)
		}
		with.NetworkPolicies = slices.Concat(with.NetworkPolicies, []byte("\n"), text)
		all = append(all, p)
	}
	world, err := World(with)
	if err != nil {
		return nil, fmt.Errorf("read what would be suggested: %w", err)
	}
	if !j.AllowedIn(world.Cluster) {
		return nil, fmt.Errorf("no NetworkPolicy was found that allows this connection")
	}
	return all, nil
}
