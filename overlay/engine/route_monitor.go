package engine

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

// RouteChecker finds routes and routing rules that take precedence over those of a mesh.
type RouteChecker interface {
	Conflicts(overlay.Mesh) ([]overlay.RouteConflict, error)
	// Changed fires when there may be a new conflict.
	Changed() <-chan struct{}
}

// RouteMonitor reports routes and routing rules that override the mesh's routes. It does not repair them, because they
// belong to other software. Set the exported fields before calling Run.
type RouteMonitor struct {
	Log   *slog.Logger
	State func() State
	// StateChanged fires when the result of State may have changed.
	StateChanged <-chan struct{}
	// HasMisroutedPackets reports whether the node has dropped packets for pods since the previous call, because they
	// were routed outside the tunnel. That is the evidence for a conflict that affects only some packets. It may be
	// nil.
	HasMisroutedPackets func() bool

	mu                  sync.Mutex
	lastProblems        []agentapi.Problem
	conditionalProblems []agentapi.Problem // reported only while packets are misrouted
	lastMisrouted       time.Time          // when HasMisroutedPackets last gave evidence
}

const (
	// routeCheckDelay batches changes, and gives the Engine time to restore its own routes.
	routeCheckDelay = time.Second
	// conflictRecheckInterval is the polling interval while a conflict exists. Polling is needed to notice that a
	// conflict is gone, because the kernel sends no notification for IPv4 routes that are removed along with their
	// device.
	conflictRecheckInterval = 3 * time.Second
	// misroutedRetention is how long a misrouted packet counts as evidence.
	misroutedRetention = time.Minute
)

// Problems returns the result of the last check. Call it regularly, because a misrouted packet counts as recent at
// the first call after it was dropped.
func (m *RouteMonitor) Problems() []agentapi.Problem {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.conditionalProblems) == 0 || m.HasMisroutedPackets == nil {
		return slices.Clone(m.lastProblems)
	}
	if m.HasMisroutedPackets() {
		m.lastMisrouted = time.Now()
	}
	if time.Since(m.lastMisrouted) > misroutedRetention {
		return slices.Clone(m.lastProblems)
	}
	return slices.Concat(m.lastProblems, m.conditionalProblems)
}

// Run checks for conflicts after each change to the kernel's or the mesh's routes, until ctx is canceled.
func (m *RouteMonitor) Run(ctx context.Context, routes RouteChecker) error {
	var checked overlay.Mesh
	due := time.After(routeCheckDelay)
	for {
		changed := false
		select {
		case <-ctx.Done():
			return nil
		case <-routes.Changed():
			changed = true
		case <-m.StateChanged:
			changed = !reflect.DeepEqual(checked, m.appliedRoutes())
		case <-due:
			checked, due = m.appliedRoutes(), nil
			if m.updateProblems(routes, checked) {
				due = time.After(conflictRecheckInterval)
			}
		}
		if changed && due == nil {
			due = time.After(routeCheckDelay)
		}
	}
}

// appliedRoutes returns the mesh's pod routes, or none if the mesh is not up.
func (m *RouteMonitor) appliedRoutes() overlay.Mesh {
	if s := m.State(); s.Up {
		return overlay.Mesh{Routes: s.Mesh.PodRoutes(), LocalPodCIDRs: s.Mesh.LocalPodCIDRs}
	}
	return overlay.Mesh{}
}

// updateProblems checks for conflicts, stores them as problems, and reports whether there are any.
func (m *RouteMonitor) updateProblems(routes RouteChecker, mesh overlay.Mesh) bool {
	var found, conditional []agentapi.Problem
	conflicts, err := routes.Conflicts(mesh)
	if err != nil {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeRouteCheckFailed,
			Detail: err.Error(),
			Effect: "Routes that override Kith's are not detected.",
			Remedy: "Run `ip route get POD_IP` on the node to check.",
		}))
	}
	for _, c := range conflicts {
		if c.Selector == "" {
			found = append(found, conflictProblem(c))
		} else {
			conditional = append(conditional, conflictProblem(c))
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range found {
		if !slices.Contains(m.lastProblems, p) {
			m.Log.Warn("routing problem", "code", p.Code, "problem", p.String())
		}
	}
	if len(m.conditionalProblems) == 0 && len(conditional) > 0 && m.HasMisroutedPackets != nil {
		m.HasMisroutedPackets() // packets that were dropped before the rule appeared are no evidence against it
	}
	m.lastProblems, m.conditionalProblems = found, conditional
	return len(found) > 0
}

func conflictProblem(c overlay.RouteConflict) agentapi.Problem {
	p := problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodeRouteConflict,
		Detail: fmt.Sprintf("%s overrides Kith's routes for pod CIDR %s", c, c.CIDRs[0]),
		Effect: "Traffic on this node does not reach the pod IPs that it covers.",
		Remedy: "Delete the route, or the interface or address that it belongs to.",
	})
	p.Detail += phrase.AndMore(" ", len(c.CIDRs)-1)
	if c.Selector != "" {
		p.Detail += fmt.Sprintf(" if a packet matches %q, and the node is dropping misrouted packets", c.Selector)
	}
	if c.Table != overlay.MainTable && c.Rule > 0 {
		p.Remedy = fmt.Sprintf("Exclude the cluster's pod range in the software that added the rule, or run `%s rule add to POD_RANGE lookup main priority %d`.",
			ipCommand(c.CIDRs[0]), c.Rule-1)
	}
	return p
}

func ipCommand(cidr netip.Prefix) string {
	if cidr.Addr().Is6() {
		return "ip -6"
	}
	return "ip"
}
