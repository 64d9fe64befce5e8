package controller

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/egress"
)

// probeUplinks connects to the probe targets of the objects that this node serves, until ctx is canceled.
func (c *Controller) probeUplinks(ctx context.Context) error {
	for changed := c.objectsChanged.Subscribe(); ; {
		objects, _ := c.ListEgressGateways()
		objects = slices.DeleteFunc(slices.Clone(objects), func(o egress.EgressGateway) bool {
			return len(o.ProbeTargets) == 0 || !egress.Rules{Node: c.Node}.Serves(o)
		})
		next, wake := time.After(egress.ProbeInterval), changed
		if len(objects) > 0 {
			wake = nil
		} else {
			next = nil
		}
		results := c.probeAll(ctx, objects)
		if ctx.Err() != nil {
			return nil
		}
		c.recordProbes(objects, results)
		select {
		case <-ctx.Done():
		case <-next:
		case <-wake:
		}
	}
}

// probeAll returns an error for each object that has an IP family in which no target accepts a connection. It skips the
// targets for which this node has no source IP, because a missing address is already reported.
func (c *Controller) probeAll(ctx context.Context, objects []egress.EgressGateway) map[string]error {
	ctx, cancel := context.WithTimeout(ctx, egress.ProbeInterval)
	defer cancel()
	type uplink struct {
		object string
		source netip.Addr
	}
	var mu sync.Mutex
	var probes sync.WaitGroup
	local, byUplink := c.state().LocalIPs, map[uplink]error{}
	for _, o := range objects {
		for _, target := range o.ProbeTargets {
			if u := (uplink{o.Name, o.SourceInFamilyOf(target.Addr(), local)}); u.source.IsValid() {
				probes.Go(func() {
					err := c.Connect(ctx, u.source, target)
					mu.Lock()
					defer mu.Unlock()
					if _, known := byUplink[u]; !known || err == nil {
						byUplink[u] = err
					}
				})
			}
		}
	}
	probes.Wait()
	results := map[string]error{}
	for u, err := range byUplink {
		results[u.object] = errors.Join(results[u.object], err)
	}
	return results
}

func (c *Controller) recordProbes(objects []egress.EgressGateway, results map[string]error) {
	var published egress.Failures
	if len(objects) > 0 {
		published = egress.Failures(c.self(c.Nodes()).EgressFailures)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.notifyIfFailuresDiffer(c.failures())
	states := map[string]*egress.ProbeState{}
	for _, o := range objects {
		// A new agent continues from the verdict of the previous one.
		s := cmp.Or(c.probes[o.Name], &egress.ProbeState{Failed: published.Of(o) == egress.ProbeFailed})
		if err, probed := results[o.Name]; probed {
			before := s.Failed
			if s.Observe(err); s.Failed && !before {
				c.Log.Warn("this egress gateway reaches no probe target", "object", o.Name, "error", err)
			}
		} else if c.lacksProbeSource(o) {
			s = &egress.ProbeState{} // no probe could ever clear a failure
		}
		states[o.Name] = s
	}
	c.probes = states
}

// lacksProbeSource reports whether this node is known to have no address from which to probe an object's targets, like
// the standby of a floating IP. The caller holds c.mu.
func (c *Controller) lacksProbeSource(o egress.EgressGateway) bool {
	return c.committed != nil && !slices.ContainsFunc(o.ProbeTargets, func(target netip.AddrPort) bool {
		return o.SourceInFamilyOf(target.Addr(), c.committed.LocalIPs).IsValid()
	})
}

// notifyIfFailuresDiffer publishes this node's failures and selects the gateways again, unless the failures are still
// the given ones. The caller holds c.mu.
func (c *Controller) notifyIfFailuresDiffer(before egress.Failures) {
	if c.failures() != before {
		c.StatusChanged.Notify()
		c.RequestReconcile()
	}
}

// Failures returns the objects whose traffic this node cannot deliver.
func (c *Controller) Failures() egress.Failures {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failures()
}

func (c *Controller) failures() (all egress.Failures) {
	if c.committed == nil {
		return ""
	}
	for _, o := range c.committed.Objects {
		if len(c.committed.MisroutedOf(o)) > 0 {
			all = all.With(o, egress.Misrouted)
		} else if s := c.probes[o.Name]; s != nil && s.Failed {
			all = all.With(o, egress.ProbeFailed)
		}
	}
	return all
}

// RoutesChanged must be called when the results of Options.FindMisroutedDestinations may have changed.
func (c *Controller) RoutesChanged() {
	c.mu.Lock()
	sources := slices.Collect(maps.Keys(c.misrouted))
	c.mu.Unlock()
	if len(sources) == 0 {
		return
	}
	nodes := c.Nodes()
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.misrouted
	c.misrouted = nil
	if c.misroutedFrom(sources, nodes); !reflect.DeepEqual(before, c.misrouted) {
		c.RequestReconcile()
	}
}

// misroutedFrom returns the value of Rules.MisroutedDestinations. The caller holds c.mu.
func (c *Controller) misroutedFrom(sources []netip.Addr, nodes []overlay.Node) (all map[netip.Addr][]netip.Prefix) {
	known := map[netip.Addr][]netip.Prefix{}
	for _, source := range sources {
		destinations, isKnown := c.misrouted[source]
		if !isKnown && c.FindMisroutedDestinations != nil {
			var err error
			if destinations, err = c.FindMisroutedDestinations(source, c.podCIDRs(nodes)); err != nil {
				c.Log.Warn("failed to read the routes of an egress address; retrying", "address", source, "error", err)
				time.AfterFunc(time.Second, c.RoutesChanged)
			}
		}
		if known[source] = destinations; len(destinations) > 0 {
			all = known
		}
	}
	c.misrouted = known
	return all
}
